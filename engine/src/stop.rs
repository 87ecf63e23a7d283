//! Ends a response at a stop string, and holds back text that may be the beginning of one.
//!
//! Tokens are held back whole, because an event has exactly the tokens whose text it sends. The stop string and the
//! text after it are never sent, but their tokens were generated and are part of the last event.

use crate::logprobs::TokenLogprobs;

/// Tokens and their text.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Piece {
    pub ids: Vec<u32>,
    pub text: String,
    /// For each token except the one that ended the response. Empty unless the client asked for them.
    pub logprobs: Vec<TokenLogprobs>,
}

#[derive(Debug)]
pub struct StopStrings {
    stops: Vec<String>,
    held: Vec<Piece>,
    /// The text of all held pieces.
    text: String,
    /// How many of the first held pieces were sent before the response was resumed here. Their text only counts as a
    /// possible beginning of a stop string.
    gone: usize,
}

/// The result of a new piece.
#[derive(Debug, PartialEq)]
pub enum Release {
    /// This can be sent now. It may be empty.
    Go(Piece),
    /// A stop string is complete, so the response ends.
    Stop(Piece),
}

impl StopStrings {
    /// None of the strings may be empty.
    pub fn new(stops: Vec<String>) -> Self {
        Self { stops, held: Vec::new(), text: String::new(), gone: 0 }
    }

    pub fn push(&mut self, piece: Piece) -> Release {
        self.text.push_str(&piece.text);
        self.held.push(piece);
        if let Some(begin) = self.first_completed() {
            let gone: usize = self.held[..self.gone].iter().map(|piece| piece.text.len()).sum();
            let mut last = self.flush();
            last.text.truncate(begin.saturating_sub(gone));
            return Release::Stop(last);
        }
        let safe = self.text.len() - self.longest_beginning();
        let mut end = 0;
        let pieces = self.held.iter().take_while(|piece| {
            let fits = end + piece.text.len() <= safe;
            if fits {
                end += piece.text.len();
            }
            fits
        });
        let count = pieces.count();
        self.text.drain(..end);
        Release::Go(self.take(count))
    }

    /// The response ended without a stop string, so the held text is part of it.
    pub fn flush(&mut self) -> Piece {
        self.text.clear();
        self.take(self.held.len())
    }

    /// Marks all held pieces as sent, because the response is resumed after them. Returns their text.
    pub fn mark_all_sent(&mut self) -> &str {
        self.gone = self.held.len();
        &self.text
    }

    /// Removes the first held pieces, and returns those that were not sent.
    fn take(&mut self, count: usize) -> Piece {
        let gone = self.gone.min(count);
        self.gone -= gone;
        self.held.drain(..count).skip(gone).reduce(Piece::followed_by).unwrap_or_default()
    }

    /// The start of the stop string that is complete first; of several, the longest. So the response does not depend on
    /// how its text is split into tokens.
    fn first_completed(&self) -> Option<usize> {
        let places =
            self.stops.iter().filter_map(|stop| self.text.find(stop).map(|at| (at + stop.len(), at)));
        places.min().map(|(_, begin)| begin)
    }

    /// The length of the longest end of the text that begins a stop string.
    fn longest_beginning(&self) -> usize {
        let text = self.text.as_bytes();
        let longest = |stop: &String| {
            let stop = stop.as_bytes();
            (1..stop.len()).rev().find(|length| text.ends_with(&stop[..*length])).unwrap_or(0)
        };
        self.stops.iter().map(longest).max().unwrap_or(0)
    }
}

impl Piece {
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.text.is_empty()
    }

    #[must_use]
    pub fn followed_by(mut self, next: Self) -> Self {
        self.ids.extend(next.ids);
        self.text.push_str(&next.text);
        self.logprobs.extend(next.logprobs);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn piece(id: u32, text: &str) -> Piece {
        Piece { ids: vec![id], text: text.to_owned(), ..Piece::default() }
    }

    #[test]
    fn whole_tokens_are_held_and_released_together() {
        let mut stop = StopStrings::new(vec!["lo wo".to_owned()]);
        assert_eq!(stop.push(piece(1, "hel")), Release::Go(Piece::default()));
        assert_eq!(stop.push(piece(2, "lo")), Release::Go(piece(1, "hel")));
        let both = piece(2, "lo").followed_by(piece(3, ", "));
        assert_eq!(stop.push(piece(3, ", ")), Release::Go(both));
        assert_eq!(stop.push(piece(4, "and")), Release::Go(piece(4, "and")));
        assert_eq!(stop.push(piece(5, "el lo w")), Release::Go(Piece::default()));
        let end = piece(5, "el ").followed_by(piece(6, ""));
        assert_eq!(stop.push(piece(6, "orld")), Release::Stop(end));
    }

    proptest! {
        #[test]
        fn the_text_up_to_the_first_stop_comes_out(
            pieces in prop::collection::vec("[abé]{0,3}", 0..20),
            stops in prop::collection::vec("[abé]{1,4}", 0..4),
        ) {
            let whole = pieces.concat();
            let first = stops.iter().filter_map(|stop| whole.find(stop).map(|at| (at + stop.len(), at))).min();
            let wanted = first.map_or(whole.as_str(), |(_, begin)| &whole[..begin]);
            let mut stop = StopStrings::new(stops.clone());
            let mut out = Piece::default();
            let mut stopped = false;
            let mut pushed = 0;
            for (id, text) in pieces.iter().enumerate() {
                pushed += 1;
                match stop.push(piece(id as u32, text)) {
                    Release::Go(more) => {
                        out = out.followed_by(more);
                        let unreleased: String = pieces[out.ids.len()..pushed].concat();
                        prop_assert!(whole.starts_with(&(out.text.clone() + &unreleased)), "text without its token");
                    }
                    Release::Stop(last) => {
                        out = out.followed_by(last);
                        stopped = true;
                        break;
                    }
                }
            }
            if !stopped {
                out = out.followed_by(stop.flush());
            }
            prop_assert_eq!(stopped, first.is_some());
            prop_assert_eq!(&out.text, wanted);
            prop_assert_eq!(out.ids, (0..pushed as u32).collect::<Vec<_>>());
        }
    }
}
