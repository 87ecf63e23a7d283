//! What a ready rule checks beyond its pattern. Each function returns how many bytes of the candidate are a match.

use crate::patterns::Candidate;

pub(super) fn anywhere(it: Candidate<'_>) -> Option<usize> {
    Some(it.text.len())
}

pub(super) fn at_word_start(it: Candidate<'_>) -> Option<usize> {
    let is_start = match it.before.as_bytes() {
        // An escape of source code or of a URL ends a word too.
        [] | [.., b'\\', b'n' | b'r' | b't'] | [.., b'%', b'0'..=b'3', _] => true,
        // So does a colour code of a terminal.
        [code @ .., b'm' | b'K'] => {
            code.iter().rev().take(12).find(|byte| !matches!(byte, b'0'..=b'9' | b';')) == Some(&b'[')
        }
        [.., last] => !last.is_ascii_alphanumeric(),
    };
    is_start.then_some(it.text.len())
}

pub(super) fn whole_word(it: Candidate<'_>) -> Option<usize> {
    if starts_word(it.after) { None } else { at_word_start(it) }
}

/// Not the digits before or after a decimal point, nor a part of a longer code.
pub(super) fn whole_number(it: Candidate<'_>) -> Option<usize> {
    if goes_on_after(it, b'.') { None } else { whole_word(it) }
}

/// Not some columns of a table or of a hex dump.
pub(super) fn whole_row(it: Candidate<'_>) -> Option<usize> {
    if goes_on_after(it, b' ') { None } else { whole_number(it) }
}

/// Not a name such as `YOUR_ACCESS_TOKEN_HERE`.
pub(super) fn random(it: Candidate<'_>) -> Option<usize> {
    digits(it.text).next().and(at_word_start(it))
}

/// Not a program that mentions both markers.
pub(super) fn private_key(it: Candidate<'_>) -> Option<usize> {
    let body = it.text.split("-----").nth(2)?;
    let is_base64 = |character: char| character.is_ascii_alphanumeric() || "+/=".contains(character);
    let longest = body.split(|character| !is_base64(character)).map(str::len).max()?;
    let has_syntax = body.contains(['"', '\'', '`', '(', '{']);
    (longest >= if has_syntax { 40 } else { 8 }).then_some(it.text.len())
}

/// Not a port, with an address in the query after it.
pub(super) fn url_password(it: Candidate<'_>) -> Option<usize> {
    let password = it.text.splitn(3, ':').nth(2)?;
    let is_port = password.split_once('?').is_some_and(|(port, _)| port.parse::<u16>().is_ok());
    (!is_port).then_some(it.text.len())
}

pub(super) fn email(it: Candidate<'_>) -> Option<usize> {
    let (name, domain) = it.text.split_once('@')?;
    // Such as `\n@pytest.fixture`.
    let is_escape = it.before.ends_with('\\') && matches!(name, "n" | "r" | "t");
    let is_file = FILE_ENDINGS.contains(&domain.rsplit('.').next()?);
    (!is_escape && !is_file && name != "git").then_some(it.text.len())
}

/// Other numbers may follow it after a space.
pub(super) fn international_phone(it: Candidate<'_>) -> Option<usize> {
    at_word_start(it)?;
    let text = match it.text.split_once(' ') {
        Some((whole, _)) if digits(whole).count() >= 11 => whole,
        // An extension begins with `x`.
        _ if starts_word(it.after) && !it.after.starts_with('x') => it.text.rsplit_once(' ')?.0,
        _ => it.text,
    };
    // A line that a diff adds may begin with a decimal number or a date.
    let is_decimal = text.matches('.').count() == 1;
    let is_date = matches!(text.as_bytes(), [b'+', b'2', b'0', _, _, b'-', _, _, b'-', ..]);
    let least = if text.starts_with("+1") { 11 } else { 10 };
    (!is_decimal && !is_date && digits(text).count() >= least).then_some(text.len())
}

/// Eleven digits in a row count only in Chinese text.
pub(super) fn chinese_phone(it: Candidate<'_>) -> Option<usize> {
    let before = it.before.chars().rev().take(4).find(|character| !" :,(\"".contains(*character));
    let is_likely = it.text.len() == 13 || matches!(before, Some('\u{3001}'..='\u{9fff}'));
    if is_likely { whole_number(it) } else { None }
}

/// The ranges and lengths of the large networks, and the check digit of ISO/IEC 7812.
pub(super) fn card(it: Candidate<'_>) -> Option<usize> {
    // Tables of numbers print it with `.0`.
    let after = if it.after.starts_with(".0") { "" } else { it.after };
    let length = whole_number(Candidate { after, ..it })?;
    let prefix = digits(it.text).take(4).fold(0, |number, digit| 10 * number + digit);
    let is_issued = matches!(
        (prefix, digits(it.text).count()),
        (4000..=4999, 13 | 16 | 19)
            | (2200..=2204 | 2221..=2720 | 3528..=3589 | 5000..=5899, 16)
            | (3400..=3499 | 3700..=3799, 15)
            | (3000..=3059 | 3600..=3699 | 3800..=3999, 14 | 16)
            | (6000..=6799, 16)
            | (6200..=6299, 17..=19)
    );
    let weighed = |(at, digit): (usize, u32)| if at % 2 == 0 { digit } else { 2 * digit % 10 + digit / 5 };
    let sum: u32 = digits(it.text).rev().enumerate().map(weighed).sum();
    (is_issued && sum.is_multiple_of(10)).then_some(length)
}

/// The length for its country, and the check digits of ISO 13616. Capital letters may follow it after a space.
pub(super) fn iban(it: Candidate<'_>) -> Option<usize> {
    at_word_start(it)?;
    let (count, _) = IBAN_LENGTHS.iter().find(|(_, countries)| countries.contains(&it.text[..2]))?;
    let (last, _) = it.text.char_indices().filter(|(_, it)| it.is_ascii_alphanumeric()).nth(count - 1)?;
    let (iban, rest) = it.text.split_at(last + 1);
    let values = iban[4..].chars().chain(iban[..4].chars()).filter_map(|character| character.to_digit(36));
    let remainder = values.fold(0, |sum, value| (sum * if value < 10 { 10 } else { 100 } + value) % 97);
    (remainder == 1 && !starts_word(rest)).then_some(iban.len())
}

fn digits(text: &str) -> impl DoubleEndedIterator<Item = u32> {
    text.chars().filter_map(|character| character.to_digit(10))
}

fn starts_word(text: &str) -> bool {
    text.starts_with(|character: char| character.is_ascii_alphanumeric())
}

/// Whether there are more digits on either side, beyond this separator.
fn goes_on_after(it: Candidate<'_>, separator: u8) -> bool {
    matches!(it.before.as_bytes(), [.., b'0'..=b'9', last] if *last == separator)
        || matches!(it.after.as_bytes(), [first, b'0'..=b'9', ..] if *first == separator)
}

/// As in `icon@2x.png` and `getty@tty1.service`.
const FILE_ENDINGS: [&str; 11] =
    ["png", "jpg", "jpeg", "gif", "svg", "webp", "js", "json", "service", "socket", "timer"];
const IBAN_LENGTHS: [(usize, &str); 18] = [
    (15, "NO"),
    (16, "BE"),
    (18, "DK FI FK FO GL NL SD"),
    (19, "MK SI"),
    (20, "AT BA EE KZ LT LU MN XK"),
    (21, "CH HR LI LV"),
    (22, "BG BH CR DE GB GE IE ME RS VA"),
    (23, "AE GI IL IQ OM SO TL"),
    (24, "AD CZ ES MD PK RO SA SE SK TN VG"),
    (25, "LY PT ST"),
    (26, "IS TR"),
    (27, "BI DJ FR GR IT MC MR SM"),
    (28, "AL AZ BY CY DO GT HN HU LB NI PL SV"),
    (29, "BR EG PS QA UA"),
    (30, "JO KW MU YE"),
    (31, "MT SC"),
    (32, "LC"),
    (33, "RU"),
];
