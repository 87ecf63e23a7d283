//! Converts between f32 and IEEE 754 half precision, with the same result on every machine.

/// Exact: every float16 is an f32.
#[inline(always)]
pub fn widen(bits: u16) -> f32 {
    let magnitude = u32::from(bits & 0x7fff);
    let value = match magnitude {
        ..0x0400 => magnitude as f32 * SMALLEST,
        0x0400..0x7c00 => f32::from_bits((magnitude << 13) + EXPONENT_OFFSET),
        0x7c00.. => f32::from_bits(0x7f80_0000 | (magnitude & 0x03ff) << 13),
    };
    if bits & 0x8000 == 0 { value } else { -value }
}

/// The nearest finite float16, and the even one of two. An infinite key would turn all later tokens of its sequence
/// into NaN, so what is out of range becomes ±65,504.
#[inline(always)]
pub fn narrow(value: f32) -> u16 {
    let size = (value.to_bits() & 0x7fff_ffff).min(LARGEST.to_bits());
    let magnitude = if size < (1024.0 * SMALLEST).to_bits() {
        // The last bit of 0.5 is worth the smallest float16, so the addition does the rounding.
        (f32::from_bits(size) + 0.5).to_bits() - 0.5f32.to_bits()
    } else {
        (size - EXPONENT_OFFSET + 0x0fff + (size >> 13 & 1)) >> 13
    };
    (value.to_bits() >> 16 & 0x8000 | magnitude) as u16
}

const SMALLEST: f32 = 1.0 / (1 << 24) as f32;
const LARGEST: f32 = 65_504.0;
/// The difference between the biases of the two exponents, in the position of f32's.
const EXPONENT_OFFSET: u32 = (127 - 15) << 23;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_float16_is_widened_exactly() {
        for (bits, value) in [
            (0x0000, 0.0),
            (0x0001, 2f32.powi(-24)),
            (0x03ff, 1023.0 * 2f32.powi(-24)),
            (0x0400, 2f32.powi(-14)),
            (0x3c00, 1.0),
            (0xc000, -2.0),
            (0x3555, 0.333_251_95),
            (0x7bff, 65504.0),
            (0x7c00, f32::INFINITY),
        ] {
            assert_eq!(widen(bits), value, "{bits:#x}");
        }
        assert!(widen(0x7e00).is_nan());
        assert!(widen(0x8000).is_sign_negative());
    }

    #[test]
    fn narrowing_rounds_to_the_nearest_finite_number() {
        for bits in 0..0x7bff {
            let middle = (widen(bits) + widen(bits + 1)) / 2.0;
            let found = [widen(bits), middle.next_down(), middle, middle.next_up(), -widen(bits)].map(narrow);
            assert_eq!(found, [bits, bits, bits + bits % 2, bits + 1, bits | 0x8000]);
        }
        assert_eq!([65_520.0, 1e30, f32::NEG_INFINITY].map(narrow), [0x7bff, 0x7bff, 0xfbff]);
        assert!(widen(narrow(f32::NAN)).is_finite());
    }
}
