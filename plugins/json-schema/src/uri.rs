//! Resolves the URIs of `$id` and `$ref` (RFC 3986). They only name parts of the schema, and nothing is fetched.

/// Splits a URI into what precedes its fragment, and the fragment.
pub(crate) fn split_fragment(uri: &str) -> (&str, &str) {
    uri.split_once('#').unwrap_or((uri, ""))
}

/// Returns the absolute form of `reference`. Neither it nor the absolute `base` has a fragment.
pub(crate) fn resolve(base: &str, reference: &str) -> String {
    let (origin, path, _) = split(base);
    let joined = match reference.as_bytes() {
        [] => return base.to_owned(),
        _ if !scheme(reference).is_empty() => reference.to_owned(),
        [b'/', b'/', ..] => [scheme(base), reference].concat(),
        [b'/', ..] => [origin, reference].concat(),
        [b'?', ..] => [origin, path, reference].concat(),
        _ => [origin, path.rsplit_once('/').map_or("", |(folder, _)| folder), "/", reference].concat(),
    };
    let (origin, path, query) = split(&joined);
    [origin, &without_dots(path), query].concat()
}

/// Returns the scheme with its colon. A relative URI has none.
fn scheme(uri: &str) -> &str {
    uri.find([':', '/', '?']).map(|end| &uri[..=end]).filter(|start| start.ends_with(':')).unwrap_or_default()
}

/// Splits an absolute URI into its scheme with the authority, its path, and its query.
fn split(uri: &str) -> (&str, &str, &str) {
    let (front, query) = uri.split_at(uri.find('?').unwrap_or(uri.len()));
    let rest = &front[scheme(front).len()..];
    let path = rest.strip_prefix("//").map_or(rest, |host| host.trim_start_matches(|c| c != '/'));
    (&front[..front.len() - path.len()], path, query)
}

fn without_dots(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            ".." if segments.len() > 1 => drop(segments.pop()),
            "." | ".." => {}
            _ => segments.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    segments.join("/")
}

/// Replaces escapes such as `%25`. A percent sign that begins no escape stays.
pub(crate) fn percent_decoded(fragment: &str) -> String {
    let (mut bytes, mut rest) = (Vec::new(), fragment.as_bytes());
    while let [first, behind @ ..] = rest {
        let digit = |at: usize| char::from(*behind.get(at)?).to_digit(16);
        let escaped = if *first == b'%' { digit(0).zip(digit(1)) } else { None };
        bytes.push(escaped.map_or(*first, |(high, low)| (high * 16 + low) as u8));
        rest = if escaped.is_some() { &behind[2..] } else { behind };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_resolved_against_its_base() {
        for (reference, absolute) in [
            ("", "https://shop.example/v1/order.json?x"),
            ("item.json", "https://shop.example/v1/item.json"),
            ("./a/../b/.", "https://shop.example/v1/b/"),
            ("../../item.json", "https://shop.example/item.json"),
            ("/a:b", "https://shop.example/a:b"),
            ("//other.example/a", "https://other.example/a"),
            ("?y", "https://shop.example/v1/order.json?y"),
            ("urn:shop:item", "urn:shop:item"),
        ] {
            assert_eq!(resolve("https://shop.example/v1/order.json?x", reference), absolute);
        }
        assert_eq!(resolve("https://shop.example", "item.json"), "https://shop.example/item.json");
    }

    #[test]
    fn only_whole_escapes_are_decoded() {
        assert_eq!(percent_decoded("/a%25b%C3%bc%2 5%"), "/a%bü%2 5%");
    }
}
