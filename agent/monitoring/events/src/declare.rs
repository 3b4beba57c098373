//! The macro that declares events and conditions.

/// A variant as `docs/reference/events.md` shows it.
#[cfg(test)]
pub(crate) struct Declaration {
    pub(crate) section: &'static str,
    pub(crate) code: &'static str,
    pub(crate) class: &'static str,
    /// Names and types.
    pub(crate) fields: &'static [(&'static str, &'static str)],
    pub(crate) message: &'static str,
    pub(crate) doc: &'static str,
}

/// Declares an enum with fields, and a second one of its reason codes. A variant reads
/// `Code: Class { fields } = "message", name = value;`. The message is a format string over the
/// fields and the named values.
macro_rules! declare {
    (
        $(#[$meta:meta])*
        $enum:ident, $reasons:ident, $classes:ident;
        $($section:literal {$(
            $(#[doc = $doc:literal])+
            $code:ident: $class:ident { $($field:ident: $type:ty),* $(,)? }
                = $message:literal $(, $name:ident = $value:expr)*;
        )*})*
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $enum {
            $($($(#[doc = $doc])+ $code { $($field: $type),* },)*)*
        }

        #[doc = concat!("The variants of [`", stringify!($enum), "`] without their fields.")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $reasons {
            $($($code,)*)*
        }

        impl $reasons {
            /// The reason code in the API.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $($(Self::$code => stringify!($code),)*)*
                }
            }

            fn class(self) -> $classes {
                match self {
                    $($(Self::$code => $classes::$class,)*)*
                }
            }
        }

        impl $enum {
            /// Which variant this is.
            #[must_use]
            pub fn reason(&self) -> $reasons {
                match self {
                    $($(Self::$code { .. } => $reasons::$code,)*)*
                }
            }

            fn field_values(&self) -> $crate::Fields {
                let mut fields = $crate::Fields::new();
                match self {
                    $($(Self::$code { $($field),* } => {
                        $($crate::field::Field::add($field, stringify!($field), &mut fields);)*
                    })*)*
                }
                fields
            }

            #[cfg(test)]
            pub(crate) const DECLARATIONS: &[$crate::declare::Declaration] = &[
                $($($crate::declare::Declaration {
                    section: $section,
                    code: stringify!($code),
                    class: stringify!($class),
                    fields: &[$((stringify!($field), stringify!($type))),*],
                    message: $message,
                    doc: concat!($($doc),+),
                },)*)*
            ];
        }

        impl std::fmt::Display for $enum {
            #[allow(unused_variables, reason = "a message need not show every field")]
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self {
                    $($(Self::$code { $($field),* } => write!(f, $message $(, $name = $value)*),)*)*
                }
            }
        }
    };
}

pub(crate) use declare;
