//! W3C Trace Context: reads the client's `traceparent`, and writes one for each attempt. Pure.

use data_encoding::HEXLOWER;
use types::RequestId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Context {
    /// The client's, or else the id of the request, so that one id finds both.
    pub(crate) trace_id: [u8; 16],
    pub(crate) parent: Option<[u8; 8]>,
    /// Engines need to know this before anybody knows whether the request is slow.
    pub(crate) is_sampled: bool,
    /// Random. The ids of all spans count from it, so none needs to be stored.
    first_span: u64,
}

/// The spans of one attempt.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    Attempt = 1,
    Queue,
    Engine,
}

impl Context {
    /// A malformed header begins a new trace, as the standard says.
    pub(crate) fn new(id: RequestId, traceparent: Option<&str>) -> Self {
        let first_span = u128::from_be_bytes(*id.as_bytes()) as u64;
        let own = Self { trace_id: *id.as_bytes(), parent: None, is_sampled: false, first_span };
        traceparent.and_then(|header| own.continuing(header)).unwrap_or(own)
    }

    pub(crate) fn trace_id(&self) -> String {
        HEXLOWER.encode(&self.trace_id)
    }

    /// For the attempt that was sent in this step of the request.
    pub(crate) fn traceparent(&self, step: usize) -> String {
        let mut header = *b"00-00000000000000000000000000000000-0000000000000000-00";
        HEXLOWER.encode_mut(&self.trace_id, &mut header[3..35]);
        HEXLOWER.encode_mut(&self.span_id(step, Part::Attempt), &mut header[36..52]);
        header[54] += u8::from(self.is_sampled);
        String::from_utf8(header.into()).expect("hexadecimal digits are ASCII")
    }

    pub(crate) fn root_id(&self) -> [u8; 8] {
        self.first_span.to_be_bytes()
    }

    pub(crate) fn span_id(&self, step: usize, part: Part) -> [u8; 8] {
        self.first_span.wrapping_add(step as u64 * 4 + part as u64).to_be_bytes()
    }

    fn continuing(self, header: &str) -> Option<Self> {
        let mut fields = header.split('-');
        let [version] = hex(fields.next()?)?;
        let (trace_id, parent, [flags]) = (hex(fields.next()?)?, hex(fields.next()?)?, hex(fields.next()?)?);
        // Later versions may add fields.
        let is_known = version != 0xff && (version > 0 || fields.next().is_none());
        let continued = Self { trace_id, parent: Some(parent), is_sampled: flags & 1 == 1, ..self };
        (is_known && trace_id != [0; 16] && parent != [0; 8]).then_some(continued)
    }
}

fn hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    (text.len() == 2 * N && HEXLOWER.decode_mut(text.as_bytes(), &mut bytes).is_ok()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(header: &str) -> Context {
        Context::new(RequestId::from_random([7; 16]), Some(header))
    }

    #[test]
    fn only_a_valid_header_is_continued() {
        for (header, is_sampled) in [
            ("00-T-P-01", Some(true)),
            ("00-T-P-02", Some(false)),
            ("01-T-P-03-ab", Some(true)),
            ("00-T-P-01-", None),
            ("ff-T-P-01", None),
            ("00-T-P-0A", None),
            ("00-T-P", None),
            ("00-P-T-01", None),
            ("00-T-0000000000000000-01", None),
            ("00-00000000000000000000000000000000-P-01", None),
        ] {
            let context = read(&header.replace('T', &"ab".repeat(16)).replace('P', &"cd".repeat(8)));
            let expected = is_sampled.map_or(([7; 16], None, false), |it| ([0xab; 16], Some([0xcd; 8]), it));
            assert_eq!((context.trace_id, context.parent, context.is_sampled), expected, "{header}");
        }
    }

    proptest::proptest! {
        #[test]
        fn an_engine_gets_a_valid_header_after_any(header in "0[01]-[0-9a-f]{31,33}-[0-9a-f]{16}-0.|\\PC{0,60}", step in 0..64usize) {
            let ours = read(&header);
            assert_eq!(read(&ours.traceparent(step)), Context { parent: Some(ours.span_id(step, Part::Attempt)), ..ours });
        }
    }
}
