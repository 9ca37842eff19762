//! Connections and streams that carry the traffic of each class.

use rivven_transport_rpc::Class;

use super::hello::Purpose;

/// Classes whose calls use a connection.
pub(super) const fn classes(purpose: Purpose) -> &'static [Class] {
    match purpose {
        Purpose::Main => &[Class::Control, Class::Raft, Class::Client],
        Purpose::Bulk => &[Class::Bulk],
        Purpose::Discover => &[],
    }
}

/// Connection that calls of a class use.
pub(super) const fn purpose(class: Class) -> Purpose {
    match class {
        Class::Control | Class::Raft | Class::Client => Purpose::Main,
        Class::Bulk => Purpose::Bulk,
    }
}

/// First byte of a call stream, by class.
pub(super) const fn class_byte(class: Class) -> u8 {
    match class {
        Class::Control => 0,
        Class::Raft => 1,
        Class::Client => 2,
        Class::Bulk => 3,
    }
}

/// Priority of a call stream on its connection, by class.
pub(super) const fn priority(class: Class) -> i32 {
    match class {
        Class::Control => 2,
        Class::Raft => 1,
        Class::Client | Class::Bulk => 0,
    }
}

/// First byte of a transfer's stream; smaller values name the class of a call stream.
pub(super) const TRANSFER_BYTE: u8 = 4;
