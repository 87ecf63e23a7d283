//! One place for each country, near most of its people and servers. `data/make` chooses them.

use std::fmt;

use types::Place;

/// Two capital letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Country([u8; 2]);

impl Country {
    pub fn parse(code: &[u8]) -> Option<Self> {
        let letters: [u8; 2] = code.try_into().ok()?;
        letters
            .iter()
            .all(u8::is_ascii_alphabetic)
            .then(|| Self(letters.map(|letter| letter.to_ascii_uppercase())))
    }
}

impl fmt::Display for Country {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.0.escape_ascii())
    }
}

/// In the order by which the embedded blocks refer to them.
pub(crate) fn all() -> impl Iterator<Item = (Country, Place)> {
    include_str!("../data/countries").lines().map(|line| parse(line).expect("data/make writes valid lines"))
}

fn parse(line: &str) -> Option<(Country, Place)> {
    let mut words = line.split(' ');
    let country = Country::parse(words.next()?.as_bytes())?;
    Some((country, Place { latitude: words.next()?.parse().ok()?, longitude: words.next()?.parse().ok()? }))
}
