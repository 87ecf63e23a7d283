use super::*;
use crate::rules::{CompiledRules, from_json};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::LazyLock;

#[derive(Default)]
struct Remembered {
    all: RefCell<BTreeMap<[u8; 16], Arc<ItemMatches>>>,
    searches: Cell<usize>,
}

impl Memory for Remembered {
    fn recall(&self, key: [u8; 16]) -> Option<Arc<ItemMatches>> {
        self.all.borrow().get(&key).cloned()
    }

    fn remember(&self, key: [u8; 16], matches: Arc<ItemMatches>) {
        self.searches.update(|count| count + 1);
        self.all.borrow_mut().insert(key, matches);
    }
}

pub(crate) static READY: LazyLock<CompiledRules> = LazyLock::new(|| {
    from_json(json!([{"name": "secrets", "action": "mask"}, {"name": "personal-data", "action": "mask"}]))
});

fn with<'a>(rules: &'a CompiledRules, memory: &'a Remembered) -> Search<'a> {
    Search { patterns: rules.all.iter().collect(), masks: true, scope: String::new(), memory }
}

pub(crate) fn try_search(rules: &CompiledRules, source: &Source) -> Result<Searched, BadRequest> {
    with(rules, &Remembered::default()).run(source)
}

fn masked(rules: &CompiledRules, body: Value) -> Value {
    let searched = try_search(rules, &Source::json(body.to_string())).unwrap();
    searched.masked.map_or(body, |json| serde_json::from_slice(&json).unwrap())
}

/// The text of a field with this name, after masking.
pub(crate) fn masked_text(rules: &CompiledRules, key: &str, text: &str) -> String {
    masked(rules, json!({"messages": [{key: text}]}))["messages"][0][key].as_str().unwrap().to_owned()
}

fn said(findings: &[Finding]) -> Vec<String> {
    let role = |it: &Finding| it.role.map_or("any", TextRole::as_str);
    findings.iter().map(|it| format!("{} {} {}", it.rule.name, role(it), it.place.unwrap())).collect()
}

#[test]
fn a_longer_conversation_keeps_its_numbers_and_pays_only_for_its_new_text() {
    let texts = [
        ("ann@a.org and bob@a.org", "[EMAIL_2] and [EMAIL_3]"),
        ("I wrote to [EMAIL_2], [EMAIL_4]", "I wrote to [EMAIL_2], [EMAIL_4]"),
        ("eve@a.org, ａnn@a\u{200b}.org, help@a.org", "[EMAIL_5], [EMAIL_2], [EMAIL_1]"),
    ];
    let memory = Remembered::default();
    for count in 1..=texts.len() {
        let body = |text: fn(&(&'static str, &'static str)) -> &'static str| {
            let messages =
                texts[..count].iter().map(|it| json!({"content": format!("{:100}", "") + text(it)}));
            let tool = json!({"description": text(&("help@a.org", "[EMAIL_1]"))});
            json!({"user": text(&("bob@a.org", "[EMAIL_3]")), "messages": Value::from_iter(messages), "tools": [tool]}).to_string()
        };
        let searched = with(&READY, &memory).run(&Source::json(body(|it| it.0))).unwrap();
        assert_eq!(String::from_utf8(searched.masked.unwrap()).unwrap(), body(|it| it.1));
        assert_eq!(memory.searches.get(), count);
    }
    assert!(!format!("{:?}", memory.all).contains("a.org"));
}

#[test]
fn a_value_is_masked_wherever_parts_and_escapes_split_it() {
    let card = "4111 1111 1111 1111";
    for at in 1..card.len() {
        let parts = |one: &str, other: &str| json!({"messages": [{"content": [{"type": "text", "text": format!("é {one}")}, {"type": "text", "text": format!("{other}.")}]}]});
        assert_eq!(masked(&READY, parts(&card[..at], &card[at..])), parts("[CARD_1]", ""));
        for backslash in [r"\", r"\\"] {
            let escaped =
                format!("{}{backslash}u{:04x}{}", &card[..at], card.as_bytes()[at], &card[at + 1..]);
            let body = |text| format!(r#"{{"prompt": "\ud83d\n{text}\u00e9"}}"#);
            let searched = try_search(&READY, &Source::json(body(&*escaped))).unwrap();
            assert_eq!(searched.masked.unwrap(), body("[CARD_1]").as_bytes());
        }
    }
}

#[test]
fn a_value_is_masked_across_the_parts_that_a_translation_has_joined() {
    let sent = |rules: &CompiledRules, texts: &[&str]| {
        let parts = Value::from_iter(texts.iter().map(|text| json!({"type": "text", "text": text})));
        let body = json!({"model": "m", "max_tokens": 1, "system": parts, "messages": [{"role": "user", "content": parts}]}).to_string();
        let chat = openai::messages::translate(body.as_bytes(), "id", openai::messages::Purpose::Respond)
            .unwrap()
            .chat;
        let masked = try_search(rules, &Source::json(chat)).unwrap().masked.unwrap();
        let messages = &serde_json::from_slice::<Value>(&masked).unwrap()["messages"];
        assert_eq!(messages[0]["content"], messages[1]["content"]);
        messages[0]["content"].as_str().unwrap().to_owned()
    };
    for (value, placeholder) in [("4111 1111 1111 1111", "[CARD_1]"), ("ann@example.com.au", "[EMAIL_1]")] {
        for at in 1..value.len() {
            let texts = [r"é\ \", " ", &value[..at], &value[at..], "!"];
            assert_eq!(sent(&READY, &texts), [texts[0], " ", placeholder, "", "!"].join("\n\n"));
        }
    }
    assert_eq!(sent(&READY, &["Regards\n\na@b.org", "what now"]), "Regards\n\n[EMAIL_1]\n\nwhat now");
    let lines = from_json(json!([{"name": "x", "pattern": "a\n\nb|c\n|\nd", "action": "mask"}]));
    assert_eq!(sent(&lines, &["a", "b c", "d"]), "[X_1]\n\n [X_2]\n\n[X_3]");
    assert_eq!(sent(&READY, &["a@b.de", "c@d.de", "e@f.de"]), "[EMAIL_1]\n\n[EMAIL_2]\n\n[EMAIL_3]");
    for (pattern, text) in [
        (r"\n\nQ", "|Q"),
        (r"a\n{6}Q", "a|||Q"),
        (r"Q\n", "Q|"),
        (r"\Aa Q", "b|a\u{200b}Q"),
        (r"Ann\s+\w+", "Ann|Quinn"),
        (r"a b\s+Q", "a\u{200b}b|Q"),
    ] {
        let rules = from_json(json!([{"name": "x", "pattern": pattern, "action": "mask"}]));
        let spelled = format!(r#"{{"messages": [{{"content": "{}"}}]}}"#, text.replace('|', r"\n\u000A"));
        assert!(
            !try_search(&rules, &Source::json(spelled)).unwrap().masked.expect(text).contains(&b'Q'),
            "{text}"
        );
    }
    let alike = r#"{"messages": [{"content": "\\n\u000Aa"}]}"#;
    assert_eq!(crate::prompt::Prompt::read(&Source::json(alike)).unwrap().texts(), ["\\n\na"]);
}

#[test]
fn masks_fit_the_place_of_their_value() {
    let thoughts = |text: &str, signature: Value| json!({"reasoning_details": [{"signature": signature, "text": text}, {"text": " [EMAIL_1]", "signature": "BB"}]});
    for (message, expected) in [
        (json!({"arguments": r#"{"a":-4111111111111111}"#}), json!({"arguments": r#"{"a":"[CARD_1]"}"#})),
        (
            json!({"arguments": {"a@b.org": 4_111_111_111_111_111_u64}}),
            json!({"arguments": {"[EMAIL_1]": "[CARD_1]"}}),
        ),
        (json!({"content": r#"{"to": "x\nann@a.org"}"#}), json!({"content": r#"{"to": "x\n[EMAIL_1]"}"#})),
        (json!({"name": "a@b.org", "content": "Hello"}), json!({"name": "[EMAIL_1]", "content": "Hello"})),
        (json!({"content": "4111111111111111@b.org"}), json!({"content": "[EMAIL_1]"})),
        (json!({"content": "x://a:[URL_PASSWORD_1]@b"}), json!({"content": "x://a:[URL_PASSWORD_1]@b"})),
        (json!({"content": ["a@b.org", "Thanks a lot"]}), json!({"content": ["[EMAIL_1]", "Thanks a lot"]})),
        (
            json!({"arguments": r#"["\"To:\\na@b.org\""]"#}),
            json!({"arguments": r#"["\"To:\\n[EMAIL_1]\""]"#}),
        ),
        (
            json!({"content": {"AKIAIOSFODNN7EXAMPLE": 4_111_111_111_111_111_u64}}),
            json!({"content": {"[AWS_KEY_1]": "[CARD_1]"}}),
        ),
        (thoughts("a@b.org", json!("AA")), thoughts("[EMAIL_1]", Value::Null)),
    ] {
        assert_eq!(masked(&READY, json!({"messages": [message]}))["messages"][0], expected);
    }
    assert_eq!(
        masked(&READY, json!({"input": ["a@b.org", "c@d.org"]})),
        json!({"input": ["[EMAIL_1]", "[EMAIL_1]"]})
    );
    let form =
        |text| format!("--b\r\nContent-Disposition: form-data; name=\"prompt\"\r\n\r\né {text}\r\n--b--\r\n");
    let source = Source::Request {
        content_type: "multipart/form-data; boundary=b".into(),
        body: form("a@b.org").into(),
    };
    assert_eq!(try_search(&READY, &source).unwrap().masked.unwrap(), form("[EMAIL_1]").as_bytes());
    let flood = json!({"input": vec!["a@b.org ".repeat(1_001); 50]});
    assert!(try_search(&READY, &Source::json(flood.to_string())).is_err());
}

#[test]
fn a_finding_has_the_rule_the_role_and_the_place() {
    let rules = from_json(json!([
        {"name": "personal-data", "action": "mask"},
        {"name": "email", "roles": ["user"]},
        {"name": "pin", "pattern": "pin", "roles": ["user"], "action": "count"},
    ]));
    let body = r#"{"messages": [{"role": "tool", "content": "pin a@b.org 4111111111111111"},
        {"content": "a@b.org", "role": "user"}, {"role": "user", "Role": "tool", "content": "pin"}]}"#;
    let findings = try_search(&rules, &Source::json(body)).unwrap().findings;
    assert_eq!(
        said(&findings),
        ["email tool messages[0]", "card tool messages[0]", "email user messages[1]", "pin any messages[2]"]
    );

    let user = |text| json!({"role": "user", "content": text});
    let messages =
        json!([user("a"), user("b"), user("a@b.org"), {"role": "assistant", "content": "c"}, user("pin")]);
    let original = json!({"model": "m", "max_tokens": 1, "messages": messages, "system": "4111111111111111"})
        .to_string();
    let translated =
        openai::messages::translate(original.as_bytes(), "id", openai::messages::Purpose::Respond).unwrap();
    let mut findings = try_search(&rules, &Source::json(translated.chat)).unwrap().findings;
    with(&rules, &Remembered::default()).locate(
        &mut findings,
        translated.translation.names(),
        &Source::json(original),
    );
    assert_eq!(said(&findings), ["card system system", "email user messages[2]", "pin user messages[4]"]);
}

pub(crate) fn json_value() -> impl Strategy<Value = Value> {
    let text = || "[abn1 é\"\\\\\n\u{200b}]{0,6}";
    let plain =
        prop_oneof![text().prop_map(Value::from), (-200..200).prop_map(Value::from), Just(Value::Null)];
    let nested = plain.prop_recursive(2, 12, 3, move |inner| {
        let fields = prop::collection::vec((text(), inner.clone()), 0..3).prop_map(Value::from_iter);
        prop_oneof![prop::collection::vec(inner, 0..3).prop_map(Value::from), fields]
    });
    prop::collection::vec(nested, 1..4).prop_map(Value::from)
}

/// Pairs of rules whose matches overlap, and cross the syntax of JSON.
pub(crate) fn rough_rules(number: usize) -> &'static CompiledRules {
    static ALL: LazyLock<Vec<CompiledRules>> = LazyLock::new(|| {
        let pairs = [
            (r"a\S+", "1"),
            (r"\bn\w*\b", r"(?s)b.{2}"),
            (r#"a(?<value>[b"]*)"#, r"\\"),
            (r"\d{2}", "^a|é$"),
        ];
        let rule = |name, pattern| json!({"name": name, "pattern": pattern, "action": "mask"});
        pairs.iter().map(|(one, other)| from_json(json!([rule("x", one), rule("y", other)]))).collect()
    });
    &ALL[number % ALL.len()]
}

proptest! {
    #[test]
    fn arguments_stay_json(value in json_value(), rules: usize) {
        let rules = rough_rules(rules);
        for key in ["arguments", "content"] {
            let text = masked_text(rules, key, &value.to_string());
            prop_assert!(serde_json::from_str::<Value>(&text).is_ok(), "{text}");
        }
        let body = masked(rules, json!({"messages": [{"arguments": value}]}));
        prop_assert!(body["messages"][0]["arguments"].is_array());
    }
}
