//! The labels of internationalized domain names: Punycode (RFC 3492), and the rules of RFC 5891 and RFC 5892.
//!
//! `regress` has no tables for normalization, text direction, combining classes and joining types. Where a rule needs
//! them, an invalid label may pass.

use regress::Regex;
use std::sync::LazyLock;

const BASE: u32 = 36;
const THRESHOLD_MIN: u32 = 1;
const THRESHOLD_MAX: u32 = 26;

/// The scripts whose letters join their neighbors.
const CURSIVE_SCRIPTS: &str = "Adlm Arab Chrs Mand Mani Mong Nkoo Ougr Phag Phlp Rohg Sogd Syrc";

/// Matches a decoded label that breaks a rule.
static FAULT: LazyLock<Regex> = LazyLock::new(|| {
    let cursive: String = CURSIVE_SCRIPTS.split(' ').map(|script| format!(r"\p{{sc={script}}}")).collect();
    let faults = [
        r"^-|-$|^..--|^\p{M}",
        // Only letters, marks and digits are valid, with these exceptions.
        r"[^\p{L}\p{Mn}\p{Mc}\p{Nd}\-\u00B7\u0375\u05F3\u05F4\u06FD\u06FE\u0F0B\u200C\u200D\u3007\u30FB]",
        r"[\u0640\u07FA\u302E\u302F\u3031-\u3035\u303B]",
        // Capitals, compatibility forms and invisible characters.
        r"\p{Changes_When_NFKC_Casefolded}(?<![\u00DF\u03C2\u200C\u200D])",
        // The marks for symbols and for music, and the conjoining letters of Hangul.
        r"[\u20D0-\u20FF\u{1D100}-\u{1D24F}\u1100-\u11FF\uA960-\uA97F\uD7B0-\uD7FF]",
        // The middle dot of Catalan, the Greek keraia, and the Hebrew geresh and gershayim.
        r"\u00B7(?!(?<=l.)l)|\u0375(?!\p{sc=Greek})|[\u05F3\u05F4](?<!\p{sc=Hebrew}.)",
        // The middle dot of Katakana needs a Japanese character anywhere in the label.
        r"^(?=.*\u30FB)[^\p{sc=Hiragana}\p{sc=Katakana}\p{sc=Han}]*$",
        // The two sets of Arabic digits do not mix.
        r"^(?=.*[\u0660-\u0669]).*[\u06F0-\u06F9]",
        // A joiner follows a virama, for which any mark counts here. A non-joiner may also part two cursive letters.
        r"\u200D(?<!\p{M}.)",
        &format!(r"\u200C(?<!\p{{M}}.)(?!(?<=[{cursive}].)\p{{Mn}}*[{cursive}])"),
    ];
    Regex::with_flags(&faults.join("|"), "u").expect("the pattern is constant, and a test compiles it")
});

/// Checks a label of up to 63 ASCII letters, digits and inner hyphens. One without `xn--` at its start passes.
pub(super) fn accepts(label: &str) -> bool {
    let Some((prefix, punycode)) = label.split_at_checked(4) else { return true };
    !prefix.eq_ignore_ascii_case("xn--")
        || decode(&punycode.to_ascii_lowercase()).is_some_and(|text| FAULT.find(&text).is_none())
}

/// Returns `None` unless `punycode` is valid.
fn decode(punycode: &str) -> Option<String> {
    let (plain, digits) = punycode.rsplit_once('-').filter(|(plain, _)| !plain.is_empty()).unwrap_or(("", punycode));
    let mut text: Vec<char> = plain.chars().collect();
    let mut digits = digits.bytes();
    let mut code = 0x80_u32;
    let mut at = 0;
    let mut bias = 72;
    while digits.len() > 0 {
        let delta = read_number(&mut digits, bias)?;
        let places = u32::try_from(text.len()).ok()? + 1;
        let damping = if text.len() == plain.len() { 700 } else { 2 };
        bias = next_bias(delta / damping, places);
        let steps = delta.checked_add(at)?;
        code = code.checked_add(steps / places)?;
        at = steps % places;
        text.insert(at as usize, char::from_u32(code)?);
        at += 1;
    }
    Some(text.into_iter().collect())
}

/// Reads digits up to the first one that is below its threshold.
fn read_number(digits: &mut impl Iterator<Item = u8>, bias: u32) -> Option<u32> {
    let mut number = 0_u32;
    let mut weight = 1;
    for (place, byte) in (1..).zip(digits) {
        // Punycode counts the letters first, and `to_digit` counts them last.
        let digit = (char::from(byte).to_digit(BASE)? + 26) % BASE;
        number = number.checked_add(digit.checked_mul(weight)?)?;
        let threshold = (place * BASE).saturating_sub(bias).clamp(THRESHOLD_MIN, THRESHOLD_MAX);
        if digit < threshold {
            return Some(number);
        }
        weight = weight.checked_mul(BASE - threshold)?;
    }
    None
}

fn next_bias(damped: u32, places: u32) -> u32 {
    const SPAN: u32 = BASE - THRESHOLD_MIN;
    const SKEW: u32 = 38;
    let mut rest = damped + damped / places;
    let mut bias = 0;
    while rest > SPAN * THRESHOLD_MAX / 2 {
        rest /= SPAN;
        bias += BASE;
    }
    bias + (SPAN + 1) * rest / (rest + SKEW)
}
