//! Finds a state that is true, and as close to the previous one as possible.
//!
//! The cluster fills in defaults and normalises values: `"250.00"` comes back as `"250"`. Terraform would show each of
//! these as a change, so every previous value stays that means the same.

use crate::protocol::Value;

/// `is_true` tells whether a state describes the cluster. It must hold for `actual`.
pub fn closest(previous: &Value, actual: &Value, is_true: &dyn Fn(&Value) -> bool) -> Value {
    if previous == actual || is_true(previous) {
        return previous.clone();
    }
    let mut state = actual.clone();
    match actual {
        Value::Map(_) => {
            for (name, _) in
                actual.entries().chain(previous.entries().filter(|(name, _)| actual[name].is_null()))
            {
                let with = |part: &Value| {
                    let others = state.entries().filter(|(other, _)| *other != name);
                    let part = (!part.is_null()).then_some((name, part));
                    Value::object(others.chain(part).map(|(name, value)| (name, value.clone())))
                };
                state = with(&closest(&previous[name], &actual[name], &|part| is_true(&with(part))));
            }
        }
        Value::List(items) => {
            for (at, item) in items.iter().enumerate() {
                let with = |part: &Value| {
                    let mut items = state.items().to_vec();
                    items[at] = part.clone();
                    Value::List(items)
                };
                let previous = previous.items().get(at).unwrap_or(&Value::Null);
                state = with(&closest(previous, item, &|part| is_true(&with(part))));
            }
        }
        _ => {}
    }
    state
}
