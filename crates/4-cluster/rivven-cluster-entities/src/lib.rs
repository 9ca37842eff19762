//! Entities: stored values with one writer, whose calls apply once.
