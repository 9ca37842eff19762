//! Codes of typed calls.

codes! {
    OF_TYPED_CALLS = "typed-calls";

    HANDLER_FAILED = "handler-failed", Unknown {
        "the handler of a [call](calls.md) has returned an error without a code, and may have acted \
         before. The message is that of the error"
            => "mend the cause that the message names. Repeat the call only if it is harmless when done twice",
    }
    NOT_SHARED = "not-shared", Usage {
        "a handler or a job asks for a [shared value](calls.md#share-a-value) of a type that its node \
         does not have"
            => "call `share` with a value of exactly that type, before the handlers are added",
    }
}
