//! Parses settings whose values have a unit of time or size. A number without a unit is refused, because guessing the
//! wrong unit for a retention setting would delete records.

const TIMES: &[(&str, u64)] = &[("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

#[rustfmt::skip]
const SIZES: &[(&str, u64)] = &[
    ("kB", 1_000), ("MB", 1_000_000), ("GB", 1_000_000_000), ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40),
];

pub(super) fn millis(text: &str) -> Option<u64> {
    parse(text, TIMES)
}

pub(super) fn bytes(text: &str) -> Option<u64> {
    parse(text, SIZES)
}

fn parse(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    if text == "unlimited" {
        return Some(u64::MAX);
    }
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let (_, factor) = units.iter().find(|(name, _)| *name == unit)?;
    let number: u64 = number.parse().ok().filter(|_| !number.starts_with('0'))?;
    number.checked_mul(*factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_needs_a_whole_number_and_a_known_unit() {
        assert_eq!(
            [millis("7d"), millis("90m"), bytes("2GB"), bytes("1KiB")],
            [604_800_000, 5_400_000, 2_000_000_000, 1_024].map(Some)
        );
        for wrong in [
            "",
            "7",
            "d",
            "0d",
            "07d",
            "-1",
            "-1d",
            "1.5d",
            "7 d",
            "7D",
            "1w",
            "1GiB",
            "999999999999999d",
        ] {
            assert_eq!(millis(wrong), None, "{wrong}");
        }
        assert_eq!([bytes("10"), bytes("10m"), bytes("10Gb")], [None; 3]);
    }
}
