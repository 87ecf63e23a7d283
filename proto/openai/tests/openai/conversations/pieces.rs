//! However a server cuts a turn into chunks and bytes, and orders the pieces of its calls, clients get the same, and the
//! server gets the turn back. A failure prints its seed.

use super::client::{APIS, Client, call, calls_of};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::VecDeque;

/// SplitMix64.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) as usize % bound
    }

    fn is_heads(&mut self) -> bool {
        self.below(2) == 0
    }

    fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.below(all.len())]
    }

    fn text(&mut self) -> String {
        (0..=self.below(6))
            .map(|_| self.pick(&["a", "a", " ", "é", "🧭", "\"", "\\", "\n", "{", "}"]))
            .collect()
    }

    fn cut(&mut self, text: &str) -> Vec<String> {
        let mut pieces = vec![String::new()];
        for one in text.chars() {
            if self.below(3) == 0 {
                pieces.push(String::new());
            }
            pieces.last_mut().unwrap().push(one);
        }
        pieces
    }

    /// Interleaves the lists, and keeps the order of each.
    fn mix(&mut self, lists: Vec<Vec<Value>>) -> Vec<Value> {
        let mut lists: Vec<VecDeque<Value>> = lists.into_iter().map(Into::into).collect();
        let mut mixed = Vec::new();
        loop {
            lists.retain(|list| !list.is_empty());
            if lists.is_empty() {
                return mixed;
            }
            let at = self.below(lists.len());
            mixed.extend(lists[at].pop_front());
        }
    }
}

/// A message of the model, and deltas that make it.
fn turn(dice: &mut Dice) -> (Value, Vec<Value>) {
    let mut message = json!({ "role": "assistant", "content": null });
    let (mut deltas, mut attachments) = (Vec::new(), Vec::new());
    if dice.is_heads() {
        let (thoughts, name) = (dice.text(), dice.pick(&["reasoning", "reasoning_content"]));
        deltas.extend(dice.cut(&thoughts).iter().map(|piece| json!({ name: piece })));
        (message["reasoning"], message["reasoning_content"]) = (json!(thoughts), json!(thoughts));
    }
    let calls = dice.below(4);
    if calls == 0 || dice.is_heads() {
        let text = dice.text();
        deltas.extend(dice.cut(&text).iter().map(|piece| json!({ "content": piece })));
        message["content"] = json!(text);
    }
    if calls > 0 {
        let (whole, pieces): (Vec<_>, Vec<_>) = (0..calls).map(|index| one_call(dice, index)).unzip();
        message["tool_calls"] = whole.into();
        let pieces = dice.mix(pieces);
        deltas.extend(pieces.chunks(1 + dice.below(3)).map(|some| json!({ "tool_calls": some })));
    }
    // OpenRouter numbers the elements of its list, and LiteLLM does not.
    for (name, mut head, field) in [
        ("reasoning_details", json!({ "type": "reasoning.text", "format": "f", "index": 0 }), "text"),
        ("thinking_blocks", json!({ "type": "thinking" }), "thinking"),
    ] {
        if dice.is_heads() {
            let text = dice.text();
            let texts = dice.cut(&text).into_iter().map(|piece| (field, piece));
            let pieces = texts.chain(
                dice.cut(SIGNATURE)
                    .into_iter()
                    .filter(|piece| !piece.is_empty())
                    .map(|piece| ("signature", piece)),
            );
            let delta = |(field, piece): (&str, String)| {
                let mut element = head.clone();
                element[field] = piece.into();
                json!({ name: [element] })
            };
            attachments.push(pieces.map(delta).collect());
            (head[field], head["signature"]) = (text.into(), SIGNATURE.into());
            message[name] = json!([head]);
        }
    }
    attachments.push(deltas);
    (message, dice.mix(attachments))
}

fn one_call(dice: &mut Dice, index: usize) -> (Value, Vec<Value>) {
    let (id, name) = (
        format!("{}{index}", dice.pick(&["call_", "functions.f:"])),
        dice.pick(&["read", "read_all", "write"]),
    );
    let arguments = if dice.is_heads() { json!({ "a": dice.text() }).to_string() } else { String::new() };
    let mut whole = call(&id, name, if arguments.is_empty() { "{}" } else { &arguments });
    let names: Vec<Value> =
        dice.cut(name).into_iter().map(|piece| json!({ "function": { "name": piece } })).collect();
    let arguments: Vec<Value> =
        dice.cut(&arguments).into_iter().map(|piece| json!({ "function": { "arguments": piece } })).collect();
    // Arguments after `read` show that the name is not `read_all`.
    let function =
        if name == "read_all" { [names, arguments].concat() } else { dice.mix(vec![names, arguments]) };
    let mut lists = vec![vec![json!({ "id": id })], function];
    if dice.is_heads() {
        let extra = |signature: &str| json!({ "google": { "thought_signature": signature } });
        let signature = format!("{SIGNATURE}{index}");
        lists.push(
            dice.cut(&signature).iter().map(|piece| json!({ "extra_content": extra(piece) })).collect(),
        );
        whole["extra_content"] = extra(&signature);
    }
    if dice.is_heads() {
        lists.push(vec![json!({ "function": { "provider_specific_fields": { "n": index } } })]);
        whole["function"]["provider_specific_fields"] = json!({ "n": index });
    }
    let mut pieces = dice.mix(lists);
    for piece in &mut pieces {
        piece["index"] = index.into();
    }
    (whole, pieces)
}

/// What the client shows or runs. Where carriers are depends on when their content came.
fn visible(parts: &[Value]) -> Value {
    let texts = parts.iter().flat_map(|part| [&part["thinking"], &part["text"], &part["content"][0]["text"]]);
    json!([texts.filter(|text| text.is_string()).collect::<Vec<_>>(), calls_of(parts)])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn a_turn_is_the_same_however_it_is_cut(seed: u64) {
        let mut dice = Dice(seed);
        let turns = [turn(&mut dice), turn(&mut dice)];
        let thinking = json!({ "type": dice.pick(&["adaptive", "disabled"]) });
        let include = json!([dice.pick(&["reasoning.encrypted_content", "other"])]);
        for api in APIS {
            let mut whole = Client::new(api).with("thinking", thinking.clone()).with("include", include.clone());
            let mut streamed = whole.clone();
            for (message, deltas) in &turns {
                let parts = [whole.whole(message), streamed.streamed_in(deltas, || 1 + dice.below(200)).unwrap()];
                prop_assert_eq!(visible(&parts[0]), visible(&parts[1]), "{:?}", deltas);
                whole.run(&parts[0]);
                streamed.run(&parts[1]);
            }
            for chat in [whole.chat(), streamed.chat()] {
                let returned = chat["messages"].as_array().unwrap().iter().filter(|one| one["role"] == "assistant");
                prop_assert_eq!(returned.collect::<Vec<_>>(), [&turns[0].0, &turns[1].0], "{:?}", turns);
            }
        }
    }
}

const SIGNATURE: &str = "CiQBjz1rX";
