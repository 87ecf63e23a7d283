//! The attributes of files, and the filters that choose files by them.

use openai::BadRequest;
use serde::{Deserialize, Serialize};
use serde_json::Number;
use serde_json::value::RawValue;
use std::cmp::Ordering;
use std::collections::BTreeMap;

pub type Attributes = BTreeMap<String, Attribute>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a string, a number or a boolean")]
pub enum Attribute {
    Text(String),
    Number(Number),
    Flag(bool),
}

/// In OpenAI's form.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Filter {
    Eq {
        #[serde(alias = "property")]
        key: String,
        value: Attribute,
    },
    Ne {
        #[serde(alias = "property")]
        key: String,
        value: Attribute,
    },
    Gt {
        #[serde(alias = "property")]
        key: String,
        value: Attribute,
    },
    Gte {
        #[serde(alias = "property")]
        key: String,
        value: Attribute,
    },
    Lt {
        #[serde(alias = "property")]
        key: String,
        value: Attribute,
    },
    Lte {
        #[serde(alias = "property")]
        key: String,
        value: Attribute,
    },
    In {
        #[serde(alias = "property")]
        key: String,
        value: Vec<Attribute>,
    },
    Nin {
        #[serde(alias = "property")]
        key: String,
        value: Vec<Attribute>,
    },
    And {
        filters: Vec<Filter>,
    },
    Or {
        filters: Vec<Filter>,
    },
}

/// OpenAI's bounds.
pub fn check_attributes(attributes: &Attributes) -> Result<(), BadRequest> {
    let fits = |(key, value): (&String, &Attribute)| {
        key.chars().count() <= 64 && !matches!(value, Attribute::Text(text) if text.chars().count() > 512)
    };
    if attributes.len() <= 16 && attributes.iter().all(fits) {
        return Ok(());
    }
    let expected = "at most 16 pairs, with keys of up to 64 characters and texts of up to 512";
    Err(BadRequest::OutOfRange { param: "attributes", expected })
}

impl Attribute {
    /// `None` for values of two types.
    fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Text(one), Self::Text(other)) => Some(one.cmp(other)),
            (Self::Flag(one), Self::Flag(other)) => Some(one.cmp(other)),
            // A float cannot tell large ids apart.
            (Self::Number(one), Self::Number(other)) => match one.as_i128().zip(other.as_i128()) {
                Some((one, other)) => Some(one.cmp(&other)),
                None => one.as_f64()?.partial_cmp(&other.as_f64()?),
            },
            _ => None,
        }
    }
}

impl Filter {
    pub fn parse(json: &RawValue) -> Result<Self, BadRequest> {
        let expected = "at most 8 levels, 1,000 comparisons and values, and 64 KiB";
        let too_large = BadRequest::OutOfRange { param: "filters", expected };
        if json.get().len() > BYTES_MAX {
            return Err(too_large);
        }
        let wrong = |error: serde_json::Error| BadRequest::WrongType {
            param: "filters".to_owned(),
            reason: error.to_string().chars().take(REASON_CHARS_MAX).collect(),
        };
        let filter: Self = serde_json::from_str(json.get()).map_err(wrong)?;
        if filter.cost(DEPTH_MAX).is_some_and(|cost| cost <= COST_MAX) { Ok(filter) } else { Err(too_large) }
    }

    /// A file without the key, or with a value of another type, passes only `ne` and `nin`.
    pub fn keeps(&self, attributes: &Attributes) -> bool {
        let holds = |key: &String, value: &Attribute, wanted: fn(Ordering) -> bool| {
            attributes.get(key).and_then(|own| own.compare(value)).is_some_and(wanted)
        };
        match self {
            Self::Eq { key, value } => holds(key, value, Ordering::is_eq),
            Self::Ne { key, value } => !holds(key, value, Ordering::is_eq),
            Self::Gt { key, value } => holds(key, value, Ordering::is_gt),
            Self::Gte { key, value } => holds(key, value, Ordering::is_ge),
            Self::Lt { key, value } => holds(key, value, Ordering::is_lt),
            Self::Lte { key, value } => holds(key, value, Ordering::is_le),
            Self::In { key, value } => value.iter().any(|value| holds(key, value, Ordering::is_eq)),
            Self::Nin { key, value } => !value.iter().any(|value| holds(key, value, Ordering::is_eq)),
            Self::And { filters } => filters.iter().all(|filter| filter.keeps(attributes)),
            Self::Or { filters } => filters.iter().any(|filter| filter.keeps(attributes)),
        }
    }

    /// The most steps that it takes for one file. `None` if it has more levels.
    fn cost(&self, levels: usize) -> Option<usize> {
        let below = levels.checked_sub(1)?;
        match self {
            Self::And { filters } | Self::Or { filters } => {
                filters.iter().try_fold(1, |sum, filter| Some(sum + filter.cost(below)?))
            }
            Self::In { value, .. } | Self::Nin { value, .. } => Some(value.len().max(1)),
            _ => Some(1),
        }
    }
}

const DEPTH_MAX: usize = 8;
const COST_MAX: usize = 1_000;
const BYTES_MAX: usize = 64 << 10;
const REASON_CHARS_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::value::to_raw_value;
    use serde_json::{Value, json};

    fn parse(json: &Value) -> Result<Filter, BadRequest> {
        Filter::parse(&to_raw_value(json).unwrap())
    }

    #[test]
    fn each_comparison_keeps_what_it_says() {
        let file = json!({"year": 2024, "id": 9_007_199_254_740_993u64, "day": "2024-03-01", "draft": false});
        let file = serde_json::from_value(file).unwrap();
        for (key, kind, value, is_kept) in [
            ("year", "eq", json!(2024.0), true),
            ("year", "eq", json!("2024"), false),
            ("year", "gt", json!(2024), false),
            ("year", "gte", json!(2024), true),
            ("year", "lt", json!(2024.5), true),
            ("year", "in", json!(["a", 2024]), true),
            ("year", "nin", json!([2024]), false),
            ("id", "eq", json!(9_007_199_254_740_992u64), false),
            ("day", "lte", json!("2024-02-29"), false),
            ("draft", "eq", json!(false), true),
            ("draft", "eq", json!(0), false),
            ("absent", "lt", json!(1), false),
            ("absent", "ne", json!(1), true),
        ] {
            let one = json!({"type": kind, "key": key, "value": value});
            let never = json!({"type": "in", "key": "year", "value": []});
            let keeps = |filter: Value| parse(&filter).unwrap().keeps(&file);
            assert_eq!(keeps(json!({"type": "or", "filters": [never, one]})), is_kept, "{one}");
            assert!(!keeps(json!({"type": "and", "filters": [one, never]})));
        }
    }

    #[test]
    fn a_filter_that_is_too_large_or_unknown_is_rejected() {
        let one = json!({"type": "eq", "key": "a", "value": 1});
        let nested =
            |levels| (1..levels).fold(one.clone(), |inner, _| json!({"type": "and", "filters": [inner]}));
        assert!(parse(&nested(8)).is_ok());
        for wrong in [
            nested(9),
            nested(200),
            json!({"type": "in", "key": "a", "value": vec![1; 1_001]}),
            json!({"type": "like", "key": "a", "value": 1}),
            json!({"type": "eq", "key": "a", "value": [1]}),
            json!({"type": "eq", "name": "a", "value": 1}),
        ] {
            assert_eq!(parse(&wrong).unwrap_err().to_error().param.as_deref(), Some("filters"));
        }
    }
}
