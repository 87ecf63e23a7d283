//! Types that are written as one text, in JSON as well as on the command line.

/// Lets serde read and write types through their `FromStr` and `Display`, with
/// `#[serde(try_from = "String", into = "String")]`.
macro_rules! text_form {
    ($($type:ty)*) => {$(
        impl TryFrom<String> for $type {
            type Error = <$type as std::str::FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        }
    )*};
}

/// `Debug` without type names and quotes: ids are easier to read so in logs and failed tests.
macro_rules! debug_as_text {
    ($($type:ty)*) => {$(
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    )*};
}

/// Lists the variants of an enum in `ALL`, and gives each a text. With `or`, `FromStr` reads these texts.
#[macro_export]
macro_rules! text_enum {
    ($type:ident { $($variant:ident: $text:literal,)+ }) => {
        impl $type {
            #[allow(dead_code, reason = "some enums only need the texts")]
            pub const ALL: [Self; [$($text),+].len()] = [$(Self::$variant),+];

            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
    ($type:ident { $($variants:tt)+ } or $error:ident) => {
        $crate::text_enum! { $type { $($variants)+ } }

        impl std::str::FromStr for $type {
            type Err = $error;

            fn from_str(text: &str) -> Result<Self, $error> {
                Self::ALL.into_iter().find(|known| known.as_str() == text).ok_or($error)
            }
        }
    };
}

pub(crate) use {debug_as_text, text_form};
