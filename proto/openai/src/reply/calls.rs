//! Follows the arguments of tool calls far enough to tell whether they were cut off. vLLM ends such a response with
//! `tool_calls`, and Anthropic's SDK reads half an object as an empty one.

/// The calls of all choices.
#[derive(Debug, Default)]
pub(super) struct Calls(Vec<Call>);

#[derive(Debug, Default)]
struct Call {
    choice: u64,
    index: u64,
    /// The first byte of its arguments.
    first: Option<u8>,
    /// It has more than braces. vLLM writes an empty object for a call that was cut after its name.
    has_content: bool,
    depth: u32,
    /// Inside of a string; true after a backslash.
    string: Option<bool>,
}

impl Calls {
    pub(super) fn add(&mut self, choice: u64, index: u64, arguments: &str) {
        let known = self.0.iter().rposition(|call| (call.choice, call.index) == (choice, index));
        let at = known.unwrap_or_else(|| {
            if self.0.len() == CALLS_MAX {
                self.0.remove(0);
            }
            self.0.push(Call { choice, index, ..Call::default() });
            self.0.len() - 1
        });
        arguments.bytes().for_each(|byte| self.0[at].step(byte));
    }

    /// `is_at_limit` decides for calls that show nothing, because they have no arguments yet or began in another stream.
    pub(super) fn is_cut(&self, choice: u64, is_resumed: bool, is_at_limit: bool) -> bool {
        self.0.iter().filter(|call| call.choice == choice).any(|call| match call.first {
            Some(b'{') if !is_resumed && call.depth > 0 => true,
            Some(_) if !is_resumed && call.has_content => false,
            _ => is_at_limit,
        })
    }
}

impl Call {
    fn step(&mut self, byte: u8) {
        self.first = self.first.or(Some(byte).filter(|byte| !byte.is_ascii_whitespace()));
        self.has_content |= !matches!(byte, b'{' | b'}') && !byte.is_ascii_whitespace();
        match (self.string, byte) {
            (Some(false), b'\\') => self.string = Some(true),
            (Some(false), b'"') => self.string = None,
            (Some(_), _) | (None, b'"') => self.string = Some(false),
            (None, b'{') => self.depth = self.depth.saturating_add(1),
            (None, b'}') => self.depth = self.depth.saturating_sub(1),
            (None, _) => {}
        }
    }
}

/// A limit cuts the latest ones.
const CALLS_MAX: usize = 128;
