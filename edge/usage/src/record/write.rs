//! Writes the messages that `wire` reads. Each request writes four of them, and prost's types would first need a copy of
//! each name.

use super::wire::number_of;
use crate::record::{Closed, Record, Served};
use std::io::Write;
use types::Priority;

/// Appends the fields of a protobuf message. Like prost, it leaves out those with their default.
pub(crate) struct Fields<'a>(pub(crate) &'a mut Vec<u8>);

impl Fields<'_> {
    pub(crate) fn record(&mut self, record: &Record) {
        self.bytes(1, record.id.as_bytes());
        self.bytes(2, record.tenant.as_str().as_bytes());
        self.message(3, |key| write!(key.0, "{}", record.key).expect("memory takes every write"));
        self.bytes(4, record.model.as_str().as_bytes());
        self.bytes(5, &record.version.digest()[..]);
        let edge = [record.edge.region.as_str(), "/", record.edge.name.as_str()];
        self.message(6, |name| edge.iter().for_each(|part| name.0.extend_from_slice(part.as_bytes())));
        record.region.iter().for_each(|region| self.bytes(7, region.as_str().as_bytes()));
        let class = match record.class {
            Priority::Batch => 1,
            Priority::Standard => 2,
            Priority::Interactive => 3,
        };
        self.number(8, class);
        self.number(9, record.started_unix_ms.0);
        self.optional(10, record.first_token_ms);
        self.number(11, record.ended_ms);
        self.number(12, record.prompt_tokens);
        self.number(13, record.cached_tokens);
        self.number(14, record.completion_tokens);
        self.number(15, number_of(record.outcome).into());
        self.number(16, record.resumed.into());
        if let Some(price) = record.price {
            let rates = [price.input, price.cached_input, price.output];
            self.message(17, |price| {
                (1..).zip(rates).for_each(|(tag, rate)| price.number(tag, rate.nanos()));
                (4..).zip(rates).for_each(|(tag, rate)| price.number(tag, rate.picos_beyond().into()));
            });
        }
        self.optional(18, record.witness);
        record.subject.iter().for_each(|subject| self.bytes(19, &subject.0));
        self.optional(20, record.saved_tokens);
        record.batch.iter().for_each(|batch| self.bytes(21, batch.as_bytes()));
        record.user.iter().for_each(|user| self.bytes(22, &user.0));
        record.response.iter().for_each(|response| self.bytes(23, response.as_bytes()));
    }

    pub(crate) fn served(&mut self, served: &Served) {
        served.region.iter().for_each(|region| self.bytes(1, region.as_str().as_bytes()));
        self.optional(2, served.first_token_ms);
        self.number(3, served.prompt_tokens);
        self.number(4, served.cached_tokens);
        self.number(5, served.resumed.into());
    }

    pub(crate) fn closed(&mut self, closed: &Closed) {
        self.message(1, |served| served.served(&closed.served));
        self.number(2, number_of(closed.outcome).into());
        self.number(3, closed.ended_ms);
        self.number(4, closed.completion_tokens);
        self.optional(5, closed.witness);
    }

    pub(crate) fn number(&mut self, tag: u64, number: u64) {
        self.optional(tag, Some(number).filter(|number| *number != 0));
    }

    /// It must be shorter than 16 KiB.
    pub(crate) fn message(&mut self, tag: u64, write: impl FnOnce(&mut Self)) {
        self.varint(tag << 3 | LENGTH_DELIMITED);
        let at = self.0.len();
        self.0.push(0);
        write(self);
        let length = self.0.len() - at - 1;
        debug_assert!(length < 1 << 14);
        self.0[at] = length as u8;
        if length >= 0x80 {
            self.0[at] |= 0x80;
            self.0.insert(at + 1, (length >> 7) as u8);
        }
    }

    fn bytes(&mut self, tag: u64, bytes: &[u8]) {
        self.message(tag, |value| value.0.extend_from_slice(bytes));
    }

    fn optional(&mut self, tag: u64, number: Option<u64>) {
        if let Some(number) = number {
            self.varint(tag << 3);
            self.varint(number);
        }
    }

    #[inline]
    fn varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }
}

const LENGTH_DELIMITED: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{longest, usual};
    use crate::record::{ClosedBody, RecordBody};
    use prost::Message;

    #[test]
    fn prost_reads_the_same_and_would_write_the_same_bytes() {
        let bare =
            Record { region: None, first_token_ms: Some(0), price: None, witness: Some(0), ..usual(2) };
        for record in [longest(), usual(1), bare] {
            let read = RecordBody::decode(&record.encode()[..]).unwrap();
            assert_eq!((read.encode_to_vec(), read.try_into()), (record.encode(), Ok(record.clone())));
            let Record { outcome, ended_ms, completion_tokens, witness, .. } = record;
            let closed = Closed {
                outcome,
                ended_ms,
                completion_tokens,
                witness,
                served: Served::from_record(&record),
            };
            let mut written = Vec::new();
            Fields(&mut written).closed(&closed);
            let read = ClosedBody::decode(&written[..]).unwrap();
            assert_eq!((read.encode_to_vec(), read.try_into()), (written, Ok(closed)));
        }
    }
}
