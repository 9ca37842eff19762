//! The macro that declares the code, the cause and the remedy of each variant of an error type.

/// Implements `code()`, `Display` and [`Explain`](crate::Explain) for an error type, from one table of match arms.
///
/// The head names the type and the return type of `code()`. If it also names the type `Outcome`, the method `outcome()`
/// decides whether the class of the explanation is unknown. The right side of an arm has one of these forms, where each
/// `…` takes the arguments of `format!`:
///
/// | Form | Code | Cause | Remedy |
/// |---|---|---|---|
/// | `CODE(…)` | `codes::CODE` | the text | none of its own |
/// | `CODE(…) because(error)` | `codes::CODE` | the text, then the cause of `error` | that of `error` |
/// | `from(error)` | that of `error` | that of `error` | that of `error` |
/// | `from(error, …)` | that of `error` | the text, then the cause of `error` | that of `error` |
///
/// Each form may end with `remedy(…)`, which adds a remedy.
#[doc(hidden)]
#[macro_export]
macro_rules! explain {
    (impl $name:ident -> $code_type:ty $(, $outcome:ident)? {$(
        $(#[$attribute:meta])* $pattern:pat $(if $guard:expr)? => $code:ident $cause:tt
            $(because($inner:expr))? $(remedy($($remedy:tt)+))?,
    )+}) => {
        impl $name {
            /// Stable code in kebab case. `rivven-node explain CODE` describes it.
            #[must_use]
            #[allow(unused_variables, reason = "the patterns bind the fields for the texts")]
            #[allow(unreachable_pub, reason = "the type may be private")]
            pub fn code(&self) -> $code_type {
                match self {
                    $($(#[$attribute])* $pattern $(if $guard)? => $crate::explain!(@code $code $cause),)+
                }
            }
        }

        impl ::core::fmt::Display for $name {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                match self {$(
                    $(#[$attribute])* $pattern $(if $guard)? => {
                        $crate::explain!(@write f $code $cause)?;
                        $(::core::write!(f, "{}", $inner)?;)?
                        $(::core::write!(f, "; {}", ::core::format_args!($($remedy)+))?;)?
                    }
                )+}
                Ok(())
            }
        }

        impl $crate::Explain for $name {
            fn explain(&self) -> $crate::Explanation {
                let explanation = match self {$(
                    $(#[$attribute])* $pattern $(if $guard)? => $crate::explain!(@explain $code $cause)
                        $(.because($inner.explain()))?
                        $(.and_remedy(::core::format_args!($($remedy)+)))?,
                )+};
                explanation $(.with_outcome(self.outcome() == $outcome::Unknown))?
            }
        }
    };

    (@code from ($inner:expr $(, $($context:tt)+)?)) => { $inner.code() };
    (@code $code:ident $cause:tt) => { $crate::codes::$code.as_str() };

    (@write $f:ident from ($inner:expr)) => { ::core::write!($f, "{}", $inner) };
    (@write $f:ident from ($inner:expr, $($context:tt)+)) => {
        ::core::write!($f, "{}{}", ::core::format_args!($($context)+), $inner)
    };
    (@write $f:ident $code:ident ($($cause:tt)+)) => { ::core::write!($f, $($cause)+) };

    (@explain from ($inner:expr)) => { $inner.explain() };
    (@explain from ($inner:expr, $($context:tt)+)) => {
        $inner.explain().after(::core::format_args!($($context)+))
    };
    (@explain $code:ident ($($cause:tt)+)) => {
        $crate::Explanation::new($crate::codes::$code, ::core::format_args!($($cause)+))
    };
}
