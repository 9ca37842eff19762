//! [`ErrorClass`]: the kind of an error, which decides its HTTP status, its exit code, and whether a retry can help.

/// Whether repeating a failed request can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The request fails again until it or its circumstances are changed.
    Never,
    /// The request was not done, and may succeed after a pause or on another node.
    Later,
    /// The request may have taken effect. Repeat it only if it is harmless when done twice.
    IfIdempotent,
}

impl Retry {
    /// Answer to "can a retry help?", for people.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Never => "no",
            Self::Later => "yes, after a pause or on another node",
            Self::IfIdempotent => "only if the request is harmless when done twice",
        }
    }
}

macro_rules! classes {
    ($($class:ident = $name:literal, $status:literal, $exit_code:literal, $retry:ident, $meaning:literal;)*) => {
        /// Kind of an error. It decides the HTTP status, the exit code, and whether a retry can help.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum ErrorClass {
            $(#[doc = $meaning] $class,)*
        }

        impl ErrorClass {
            /// All classes.
            pub const ALL: &[Self] = &[$(Self::$class),*];

            /// Name in kebab case.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$class => $name,)* }
            }

            /// Meaning, a sentence.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$class => $meaning,)* }
            }

            /// Status of the answer of the HTTP API.
            #[must_use]
            pub const fn http_status(self) -> u16 {
                match self { $(Self::$class => $status,)* }
            }

            /// Exit code of `rivven-node`.
            #[must_use]
            pub const fn exit_code(self) -> u8 {
                match self { $(Self::$class => $exit_code,)* }
            }

            /// Whether repeating the request can help.
            #[must_use]
            pub const fn retry(self) -> Retry {
                match self { $(Self::$class => Retry::$retry,)* }
            }
        }
    };
}

// Name, HTTP status, exit code, retry, meaning.
classes! {
    Usage = "usage", 400, 2, Never, "The command line, the configuration or the certificates need correction.";
    Invalid = "invalid", 400, 1, Never, "The cluster does not accept the request as it is.";
    Unauthenticated = "unauthenticated", 401, 1, Never, "The caller has shown no valid credential.";
    Denied = "denied", 403, 1, Never, "The caller lacks the right to make the request.";
    NotFound = "not-found", 404, 1, Never, "The request names something that does not exist.";
    WrongMethod = "wrong-method", 405, 1, Never, "The path does not accept the HTTP method.";
    TooSlow = "too-slow", 408, 1, Later, "The request did not arrive in time.";
    Conflict = "conflict", 409, 1, Never, "The present state does not allow the request.";
    Gone = "gone", 410, 1, Never, "The requested history is no longer stored.";
    Precondition = "precondition", 412, 1, Never, "A condition of the request does not hold.";
    TooLarge = "too-large", 413, 1, Never, "The request exceeds a limit of size.";
    Throttled = "throttled", 429, 1, Later, "The caller exceeds its quota for now.";
    Failed = "failed", 500, 1, Never, "A file, a device or a program has failed, and needs repair.";
    Unavailable = "unavailable", 503, 1, Later, "The node or the cluster cannot serve the request now.";
    Unknown = "unknown", 504, 1, IfIdempotent, "The request may have taken effect, or may still do so.";
}

impl ErrorClass {
    /// Class of a code that the table lacks: a program's own, or that of a later release.
    ///
    /// Such a code is a refusal that this release cannot judge, so nothing repeats the request by itself.
    pub(crate) const OF_UNLISTED_CODE: Self = Self::Invalid;
}
