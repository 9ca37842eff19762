//! Empty replacement of criterion, which porcupine-rs depends on without using it.
