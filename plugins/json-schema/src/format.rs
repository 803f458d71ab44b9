//! The values of the keyword `format` that can be checked.
//!
//! `idn-email` and `idn-hostname` need all tables of IDNA. `regex` would compile a client's text, at a cost that its
//! length does not limit.

mod time;
mod idna;
mod address;
mod link;

#[derive(Debug)]
pub(crate) struct Format {
    name: &'static str,
    /// How a refusal calls a string of this format.
    pub(crate) words: &'static str,
    pub(crate) accepts: fn(&str) -> bool,
}

static FORMATS: [Format; 16] = [
    Format { name: "date-time", words: "a date-time like 2026-05-01T09:30:00Z", accepts: time::is_date_time },
    Format { name: "date", words: "a date like 2026-05-01", accepts: time::is_date },
    Format { name: "time", words: "a time like 09:30:00Z", accepts: time::is_time },
    Format { name: "duration", words: "a duration like P1DT12H", accepts: time::is_duration },
    Format { name: "email", words: "an email address", accepts: address::is_email },
    Format { name: "hostname", words: "a hostname", accepts: address::is_hostname },
    Format { name: "ipv4", words: "an IPv4 address", accepts: address::is_ipv4 },
    Format { name: "ipv6", words: "an IPv6 address", accepts: address::is_ipv6 },
    Format { name: "uri", words: "a URI with a scheme", accepts: |text| text.is_ascii() && link::is_iri(text) },
    Format { name: "uri-reference", words: "a URI", accepts: |text| text.is_ascii() && link::is_reference(text) },
    Format { name: "iri", words: "an IRI with a scheme", accepts: link::is_iri },
    Format { name: "iri-reference", words: "an IRI", accepts: link::is_reference },
    Format { name: "uri-template", words: "a URI template", accepts: link::is_template },
    Format { name: "uuid", words: "a UUID", accepts: is_uuid },
    Format { name: "json-pointer", words: "a JSON pointer", accepts: is_pointer },
    Format { name: "relative-json-pointer", words: "a relative JSON pointer", accepts: is_relative_pointer },
];

impl Format {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        FORMATS.iter().find(|format| format.name == name)
    }
}

fn is_uuid(text: &str) -> bool {
    let fits = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    text.len() == 36 && text.bytes().enumerate().all(fits)
}

fn is_pointer(text: &str) -> bool {
    (text.is_empty() || text.starts_with('/')) && text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']))
}

/// Allows the shift of an index that draft 2020-12 has added, as in `0+1/name`.
fn is_relative_pointer(text: &str) -> bool {
    let rest = behind_number(text).and_then(|rest| rest.strip_prefix(['+', '-']).map_or(Some(rest), behind_number));
    rest.is_some_and(|rest| rest == "#" || is_pointer(rest))
}

/// Returns `None` unless `text` begins with a number without leading zeros.
fn behind_number(text: &str) -> Option<&str> {
    let rest = text.strip_prefix('0').unwrap_or_else(|| text.trim_start_matches(|c: char| c.is_ascii_digit()));
    (rest.len() < text.len()).then_some(rest)
}
