//! Money, in whole billionths of the cluster's only currency: sums are exact, and the same on every machine.
//!
//! The currency itself has no name here. Amounts are written as plain decimals, never as floats.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::str::FromStr;

/// The rates at which audio and images are billed as tokens.
pub const TOKENS_PER_SECOND: u64 = 50;
pub const PIXELS_PER_TOKEN: u64 = 256;
pub const USUAL_IMAGE_PIXELS: u64 = 1024 * 1024;

/// An amount in billionths (nanos) of the currency, written `250` or `0.15`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Money(pub u64);

/// The price of one token in trillionths (picos), written as the price of a million tokens: `0.15` is 150,000 picos.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PerMillion(pub u64);

/// The price of a model version's tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(from = "PriceFields")]
pub struct Price {
    pub input: PerMillion,
    /// For prompt tokens that were in the engine's cache. The same as `input` if absent.
    pub cached_input: PerMillion,
    pub output: PerMillion,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadAmount {
    #[error("an amount must be a plain decimal such as 250 or 0.15, without sign or exponent")]
    Shape,
    #[error("at most {most} decimal places are allowed")]
    Places { most: usize },
    #[error("the amount is too large")]
    TooLarge,
}

impl Price {
    /// This percentage of it, rounded down.
    #[must_use]
    pub fn share(self, percent: u32) -> Self {
        let share = |rate: PerMillion| PerMillion(rate.0.saturating_mul(percent.into()) / 100);
        Self { input: share(self.input), cached_input: share(self.cached_input), output: share(self.output) }
    }
}

impl Money {
    pub const UNIT: Self = Self(1_000_000_000);
    /// The largest budget, chosen so that the sum of eighteen still fits.
    pub const BUDGET_MAX: Self = Self(1_000_000_000 * Self::UNIT.0);
    const PLACES: usize = 9;

    #[must_use]
    pub fn saturating_add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl PerMillion {
    /// One unit of the currency per token: far above any price, and a request of 18 billion tokens still fits.
    pub const MOST: Self = Self::from_nanos(1_000_000_000);
    /// A millionth of a millionth is a trillionth.
    const PLACES: usize = 6;

    pub const fn from_nanos(nanos: u64) -> Self {
        Self::from_parts(nanos, 0)
    }

    /// The price of the tokens that a minute of audio is billed as.
    pub fn per_minute(price: Money) -> Self {
        Self::shared_by(price, 60 * TOKENS_PER_SECOND)
    }

    /// The price of the tokens that an image of the usual size is billed as.
    pub fn per_image(price: Money) -> Self {
        Self::shared_by(price, USUAL_IMAGE_PIXELS / PIXELS_PER_TOKEN)
    }

    fn shared_by(Money(nanos): Money, tokens: u64) -> Self {
        Self(nanos.saturating_mul(PICOS_PER_NANO).saturating_add(tokens / 2) / tokens)
    }

    /// Prices are stored as whole nanos, which is all that the first release had, and the picos beyond them.
    pub const fn from_parts(nanos: u64, picos: u32) -> Self {
        Self(nanos.saturating_mul(PICOS_PER_NANO).saturating_add(picos as u64))
    }

    pub fn nanos(self) -> u64 {
        self.0 / PICOS_PER_NANO
    }

    pub fn picos_beyond(self) -> u32 {
        (self.0 % PICOS_PER_NANO) as u32
    }
}

impl Price {
    /// The price of a request, rounded to the nearest nano. `cached_tokens` is a part of the prompt; larger values count as the whole prompt.
    pub fn cost(&self, prompt_tokens: u64, cached_tokens: u64, completion_tokens: u64) -> Money {
        let cached = cached_tokens.min(prompt_tokens);
        let picos = [
            (prompt_tokens - cached, self.input),
            (cached, self.cached_input),
            (completion_tokens, self.output),
        ]
        .map(|(tokens, PerMillion(picos))| u128::from(tokens) * u128::from(picos))
        .into_iter()
        .fold(0_u128, u128::saturating_add);
        let nanos = picos.saturating_add(u128::from(PICOS_PER_NANO / 2)) / u128::from(PICOS_PER_NANO);
        Money(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Whether it has more than three decimal places.
    pub fn has_picos(&self) -> bool {
        [self.input, self.cached_input, self.output].iter().any(|price| price.picos_beyond() > 0)
    }
}

/// A price as written in TOML or JSON.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PriceFields {
    input: PerMillion,
    cached_input: Option<PerMillion>,
    output: PerMillion,
}

impl From<PriceFields> for Price {
    fn from(PriceFields { input, cached_input, output }: PriceFields) -> Self {
        Self { input, cached_input: cached_input.unwrap_or(input), output }
    }
}

macro_rules! decimals {
    ($($type:ident, $expecting:literal;)*) => {$(
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&shown(self.0, Self::PLACES))
            }
        }

        impl FromStr for $type {
            type Err = BadAmount;

            fn from_str(text: &str) -> Result<Self, BadAmount> {
                parsed(text, Self::PLACES).map(Self)
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Text;
                impl de::Visitor<'_> for Text {
                    type Value = $type;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str($expecting)
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$type, E> {
                        text.parse().map_err(E::custom)
                    }
                }
                // A JSON number may have been rounded as a float by the program that wrote it.
                deserializer.deserialize_str(Text)
            }
        }
    )*};
}

decimals! {
    Money, "an amount in quotes, such as \"250.00\"";
    PerMillion, "an amount for a million tokens in quotes, such as \"0.15\"";
}

/// Parses a decimal into a number of units of 10^-`places`.
fn parsed(text: &str, places: usize) -> Result<u64, BadAmount> {
    let (whole, part) = match text.split_once('.') {
        Some((_, "")) => return Err(BadAmount::Shape),
        Some(halves) => halves,
        None => (text, ""),
    };
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !is_digits(whole) || !is_digits(part) {
        return Err(BadAmount::Shape);
    }
    if part.len() > places {
        return Err(BadAmount::Places { most: places });
    }
    let padding = std::iter::repeat_n(b'0', places - part.len());
    whole
        .bytes()
        .chain(part.bytes())
        .chain(padding)
        .try_fold(0_u64, |sum, digit| sum.checked_mul(10)?.checked_add(u64::from(digit - b'0')))
        .ok_or(BadAmount::TooLarge)
}

fn shown(value: u64, places: usize) -> String {
    // At least one digit stands before the point.
    let digits = format!("{value:0>width$}", width = places + 1);
    let (whole, part) = digits.split_at(digits.len() - places);
    match part.trim_end_matches('0') {
        "" => whole.to_owned(),
        part => format!("{whole}.{part}"),
    }
}

const PICOS_PER_NANO: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_amount_is_a_plain_decimal() {
        for (text, nanos, shown) in [
            ("250", 250_000_000_000, "250"),
            ("250.00", 250_000_000_000, "250"),
            ("0.15", 150_000_000, "0.15"),
            ("0.000000001", 1, "0.000000001"),
            ("007.5", 7_500_000_000, "7.5"),
            ("18446744073.709551615", u64::MAX, "18446744073.709551615"),
        ] {
            assert_eq!(text.parse(), Ok(Money(nanos)), "{text}");
            assert_eq!(Money(nanos).to_string(), shown);
        }
        for bad in ["", ".", "1.", ".5", "-1", "+1", "1e3", "1,5", " 1", "1.2.3", "١", "0x1", "NaN", "1_000"]
        {
            assert_eq!(bad.parse::<Money>(), Err(BadAmount::Shape), "{bad:?}");
        }
        assert_eq!("0.0000000001".parse::<Money>(), Err(BadAmount::Places { most: 9 }));
        for huge in ["18446744073.709551616", "99999999999999999999999999"] {
            assert_eq!(huge.parse::<Money>(), Err(BadAmount::TooLarge), "{huge}");
        }
        assert_eq!("0.15".parse(), Ok(PerMillion::from_nanos(150)));
        assert_eq!("0.0000001".parse::<PerMillion>(), Err(BadAmount::Places { most: 6 }));
    }

    #[test]
    fn price_is_per_million_tokens_and_cached_input_defaults_to_input() {
        let price: Price = serde_json::from_str(r#"{"input": "0.15", "output": "0.60"}"#).unwrap();
        let Price { input, cached_input, output } = price;
        assert_eq!(
            (input, cached_input, output),
            (PerMillion(150_000), PerMillion(150_000), PerMillion(600_000))
        );
        assert_eq!(price.cost(1_000_000, 0, 0), "0.15".parse().unwrap());
        assert_eq!(price.cost(0, 0, 1_000_000), "0.6".parse().unwrap());
        let fine = Price { input: "0.003625".parse().unwrap(), ..price };
        assert_eq!([1_000_000, 1, 2].map(|tokens| fine.cost(tokens, 0, 0).0), [3_625_000, 4, 7]);
        let number = serde_json::from_str::<Price>(r#"{"input": 0.15, "output": "0.60"}"#).unwrap_err();
        assert!(number.to_string().contains("expected an amount for a million tokens in quotes"), "{number}");
    }

    #[test]
    fn a_cost_never_wraps_and_cached_tokens_are_part_of_the_prompt() {
        let price = Price {
            input: PerMillion(100_000),
            cached_input: PerMillion(10_000),
            output: PerMillion(1_000_000),
        };
        assert_eq!(price.cost(10, 4, 2), Money(600 + 40 + 2_000));
        assert_eq!(price.cost(10, 99, 0), Money(100));
        let most =
            Price { input: PerMillion(u64::MAX), cached_input: PerMillion(0), output: PerMillion(u64::MAX) };
        assert_eq!(most.cost(u64::MAX, 0, u64::MAX), Money(u64::MAX));
    }

    proptest! {
        #[test]
        fn amounts_go_there_and_back(nanos in any::<u64>()) {
            prop_assert_eq!(Money(nanos).to_string().parse(), Ok(Money(nanos)));
            prop_assert_eq!(PerMillion(nanos).to_string().parse(), Ok(PerMillion(nanos)));
            let json = serde_json::to_string(&Money(nanos)).unwrap();
            prop_assert_eq!(serde_json::from_str::<Money>(&json).unwrap(), Money(nanos));
        }

        #[test]
        fn any_text_is_an_amount_or_refused(text in "[0-9.e+-]{0,30}") {
            let _ = text.parse::<Money>();
        }
    }
}
