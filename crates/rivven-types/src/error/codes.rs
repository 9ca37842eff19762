//! The table of errors: a constant for each code, with its class, its meanings and their remedies.
//!
//! `rivven-node explain CODE` prints a row, and the site shows all of them on the page `errors.md`.

use crate::error::code::{Code, Subject};

/// Defines the codes of one subject.
///
/// A row has the constant, the name, the [`ErrorClass`](crate::ErrorClass), optionally the
/// `Delivery`, and one `"meaning" => "remedy"` for each situation in which the code occurs.
macro_rules! codes {
    ($subject:ident = $subject_name:literal; $(
        $constant:ident = $name:literal, $class:ident $(, $delivery:ident)? {
            $($meaning:literal => $remedy:literal,)+
        }
    )+) => {
        use crate::error::{class::ErrorClass, code::{Case, Code, Row, Subject}};

        $(
            #[doc = concat!("`", $name, "`:" $(, "\n- ", $meaning)+)]
            pub const $constant: Code = Code(&Row {
                name: $name,
                class: ErrorClass::$class,
                delivery: codes!(@delivery $($delivery)?),
                cases: &[$(Case { meaning: $meaning, remedy: $remedy }),+],
            });
        )+

        pub(super) const $subject: Subject = Subject { name: $subject_name, codes: &[$($constant),+] };
    };
    (@delivery) => { None };
    (@delivery $delivery:ident) => { Some(crate::error::code::Delivery::$delivery) };
}

mod backups;
mod calls;
mod certificates;
mod configuration;
mod data_directory;
mod datagrams;
mod doctor;
mod entities;
mod founding;
mod groups;
mod http;
mod keys;
mod members;
mod partitions;
mod processes;
mod program;
mod raft_log;
mod records;
mod ring;
mod states;
mod transfers;
mod typed;
mod values;

pub use self::{
    backups::*, calls::*, certificates::*, configuration::*, data_directory::*, datagrams::*, doctor::*,
    entities::*, founding::*, groups::*, http::*, keys::*, members::*, partitions::*, processes::*,
    program::*, raft_log::*, records::*, ring::*, states::*, transfers::*, typed::*, values::*,
};

/// All subjects with their codes.
#[doc(hidden)]
pub static SUBJECTS: &[Subject] = &[
    OF_CONFIGURATION,
    OF_CERTIFICATES,
    OF_PROCESSES,
    OF_DATA_DIRECTORY,
    OF_RAFT_LOG,
    OF_BACKUPS,
    OF_FOUNDING,
    OF_DOCTOR,
    OF_KEYS,
    OF_VALUES,
    OF_MEMBERS,
    OF_PARTITIONS,
    OF_RECORDS,
    OF_GROUPS,
    OF_STATES,
    OF_ENTITIES,
    OF_RING,
    OF_TYPED_CALLS,
    OF_CALLS,
    OF_TRANSFERS,
    OF_DATAGRAMS,
    OF_HTTP,
    OF_PROGRAM,
];

/// All codes.
pub fn all() -> impl Iterator<Item = Code> {
    SUBJECTS.iter().flat_map(|subject| subject.codes).copied()
}

/// Code with this name. `None` for a program's own code, and for that of a later release.
#[must_use]
pub fn find(name: &str) -> Option<Code> {
    all().find(|code| code.as_str() == name)
}
