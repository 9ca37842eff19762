//! Codes of typed keys and their values.

codes! {
    OF_VALUES = "typed-keys";

    VALUE_NOT_DECODABLE = "value-not-decodable", Conflict {
        "the stored value is not the JSON of the type that the program has asked for. The value is unchanged"
            => "look at it with `rivven-node kv get`, and correct the type or the value",
    }
    VALUE_NOT_ENCODABLE = "value-not-encodable", Invalid {
        "the value has no JSON form, or its type could not read that JSON again. Examples are NaN, a map \
         whose keys are structs, and `skip_serializing_if` without `default`"
            => "correct the value, or the serde attributes of its type",
    }
    GUARD_FAILED = "guard-failed", Precondition {
        "a condition of `only_if` does not hold, so nothing was written. For example, the lock or the \
         singleton has another holder"
            => "stop the work that the condition guards",
    }
    KEY_BUSY = "key-busy", Unavailable {
        "an update ran out of time, because other writers kept changing the key, or because earlier \
         updates of the key were still waiting for the cluster. It has changed nothing"
            => "repeat it; make a value that many processes change at once an entity",
    }
}
