//! Codes of entities.

codes! {
    OF_ENTITIES = "entities";

    CIRCULAR_CALL = "circular-call", Conflict {
        "the called entity waits for the caller, itself or through other entities, so the call could never \
         begin"
            => "let entities [call each other](entities.md#call-other-entities) in one direction only, or \
                repeat the outer call",
    }
    ENTITY_TOO_SLOW = "entity-too-slow", Unknown {
        "a handler has outlasted both its caller's deadline and ten seconds, and was dropped. The entity is \
         unchanged"
            => "move long work out of the handler",
    }
    RECEIPT_EXPIRED = "receipt-expired", Unknown {
        "an attempt of the call was left without an answer, and the repeat came so late that the owner no \
         longer knows whether it was applied"
            => "read the entity before you repeat the call",
    }
}
