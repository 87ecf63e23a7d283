//! Judges the certificate that an edge shows, as far as every client would agree.
//!
//! The issuer is not judged: clients may trust a private CA that a name server does not know.

use types::{DomainName, UnixMs};

/// What matters of the certificate that an edge has shown for a name.
#[derive(Debug, Clone, Copy)]
pub struct Certificate {
    pub fits_name: bool,
    pub begins: UnixMs,
    pub ends: UnixMs,
}

/// Why clients reject a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    Expired,
    NotYetValid,
    OtherName,
}

impl Certificate {
    /// A time only counts if both clocks agree on it, so that one wrong clock takes no edge out.
    pub fn flaw(self, own_clock: UnixMs, clock_of_edge: Option<UnixMs>) -> Option<Flaw> {
        let other = clock_of_edge.unwrap_or(own_clock);
        if self.ends < own_clock.min(other) {
            Some(Flaw::Expired)
        } else if self.begins > own_clock.max(other) {
            Some(Flaw::NotYetValid)
        } else {
            (!self.fits_name).then_some(Flaw::OtherName)
        }
    }
}

impl Flaw {
    pub fn describe(self, name: &DomainName) -> String {
        match self {
            Self::Expired => format!("its certificate for {name} has expired"),
            Self::NotYetValid => format!("its certificate for {name} is not valid yet"),
            Self::OtherName => format!("it has no certificate for {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_finds_no_flaw() {
        let certificate = Certificate { fits_name: true, begins: UnixMs(10), ends: UnixMs(20) };
        let flaw = |own, edge: Option<u64>| certificate.flaw(UnixMs(own), edge.map(UnixMs));
        assert_eq!([flaw(21, Some(22)), flaw(21, None)], [Some(Flaw::Expired); 2]);
        assert_eq!(flaw(9, Some(8)), Some(Flaw::NotYetValid));
        assert_eq!([flaw(99, Some(15)), flaw(15, Some(99)), flaw(1, Some(15))], [None; 3]);
        assert_eq!(
            Certificate { fits_name: false, ..certificate }.flaw(UnixMs(15), None),
            Some(Flaw::OtherName)
        );
    }
}
