//! What a control plane can still do after it has lost voters.

/// What it means that some voters are lost, as a sentence for people. `None` if none is.
pub fn loss_of_voters(voters: usize, lost: usize) -> Option<&'static str> {
    if lost == 0 {
        return None;
    }
    let majority = voters / 2 + 1;
    Some(match voters.saturating_sub(lost).checked_sub(majority) {
        None => "changes fail until a majority of voters is back; requests continue",
        Some(0) => "one more loss stops all changes; requests continue",
        // There are at most five voters.
        Some(_) => "two more losses stop all changes; requests continue",
    })
}

/// With slower links between voters, replies to heartbeats come too late for a leader to stay one.
pub const VOTERS_RTT_MAX: std::time::Duration = std::time::Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_loss_is_explained() {
        let begins = |voters, lost| loss_of_voters(voters, lost).map(|text| text.split(' ').next().unwrap());
        assert_eq!([begins(1, 0), begins(3, 0)], [None; 2]);
        assert_eq!([begins(1, 1), begins(3, 2), begins(5, 3)], [Some("changes"); 3]);
        assert_eq!([begins(3, 1), begins(5, 2)], [Some("one"); 2]);
        assert_eq!(begins(5, 1), Some("two"));
    }
}
