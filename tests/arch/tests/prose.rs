//! Words that hide the actor, or are private to this code base. Neither prose nor identifiers may contain them.

use crate::words::{is_one_of, shown, written};
use crate::{read, root};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Languages in which only comments and strings are prose. All of any other file is.
const CODE: [&str; 6] = ["rs", "proto", "wit", "js", "c", "h"];

/// The forms of a word or phrase, and what to write instead.
type Banned = (&'static [&'static str], &'static str);

/// Banned in comments, strings and pages.
const IN_PROSE: [Banned; 13] = [
    (&["whoever", "whomever"], "client, coordinator, replica, operator"),
    (&["nobody"], "no client, no replica"),
    (&["somebody", "anybody", "everybody"], "a client, any node, all replicas"),
    (&["mend", "mends", "mended", "mending"], "repair, restore"),
    (&["anew"], "again"),
    (&["shall"], "must, will, should"),
    (&["in the place of", "in its place"], "instead of, replaces"),
    (&["so many", "so much"], "up to N, this number of"),
    (&["any more"], "no longer"),
    (&["for ever"], "permanently, never ends"),
    (&["at last"], "finally, or nothing"),
    (&["once more"], "again"),
    (&["lie of the disk", "lies of the disk"], "silent corruption"),
];

/// Texts with a banned word that can't change: a released JSON key and metric label, and a cipher's test vector.
const FIXED_TEXTS: [&str; 4] = ["\"mended\"", "`mended`", "\"mended=", "what was stored once is read for ever"];

/// Banned as a part of an identifier in Rust code.
const IN_IDENTIFIERS: [Banned; 26] = [
    (&["town"], "test cluster"),
    (&["seal", "seals", "sealed", "sealing", "sealer", "unseal", "unsealed"], "watermark, gc; sign; encrypt"),
    (&["settle", "settles", "settled", "settling", "settler", "unsettled"], "resolve"),
    (&["figure", "figures"], "stats"),
    (&["look", "looks", "looked"], "scan, check, lookup"),
    (&["opening", "openings"], "boot id"),
    (&["outline", "outlines"], "record meta, meta cache"),
    (&["told"], "output, reported"),
    (&["dice"], "rng"),
    (&["stamp", "stamps", "stamped", "restamp", "restamps"], "timestamp"),
    (&["room", "rooms"], "space, capacity"),
    (&["guest", "guests"], "plugin"),
    (&["sums"], "digests"),
    (&["owe", "owes", "owed", "owing", "debt", "debts", "pay", "paid"], "pending hints, deliver"),
    (&["past"], "context, superseded"),
    (&["mend", "mends", "mended", "mending"], "repair, restore"),
    (&["standing", "standings"], "member state"),
    (&["wish", "wishes"], "change request"),
    (&["absorb", "absorbs", "absorbed"], "merge"),
    (&["floor"], "watermark, min, baseline"),
    (&["stand in", "stand ins"], "fallback"),
    (&["seat", "seats", "seated"], "replica set, slot"),
    (&["pump"], "event loop"),
    (&["mint", "mints", "minted"], "allocate a dot"),
    (&["recall", "recalls", "recalled"], "dedup"),
    (&["nobody", "whoever", "somebody"], "none, the actor's name"),
];

/// Identifiers that keep a banned word because users or the standard library define them, and where they may occur.
const PUBLIC_IDENTIFIERS: [(&str, &[&str]); 6] = [
    // The fields of admin.proto.
    (
        "mended mended_ms sealed seals SealStatus settled standing Standing set_standing wish Wish wishes",
        &["host/cli/", "host/admin/", "host/http/", "host/server/tests/", "operator/"],
    ),
    // The plugin contracts, their generated bindings, and the SDK.
    (
        "Figures figures Guest GuestIndices Opening opening Seal SETTLE settle settles_at_read settling",
        &["guest-sdk/", "host/sandbox/", "plugins/"],
    ),
    // The JSON report and the hidden command of `mks bench`.
    (
        "BenchFloorNode floor floor_cpu_us_per_op floor_foreign_cores floor_ops_per_s p99_over_floor",
        &["host/bench/", "host/cli/src/lib.rs"],
    ),
    // The state of an engine on trial and the code of a warning, which operators see. Both are about opening a store.
    (
        "Opening StoreOpening",
        &[
            "host/logic/src/port/store.rs",
            "host/cli/src/cluster/scrub.rs",
            "host/format/",
            "host/node/",
            "host/os/",
            "host/server/",
        ],
    ),
    ("mks_guest_sdk floor_char_boundary", &[""]),
    // A method of fjall.
    ("sealed_memtable_count", &["host/store/src/engines/fjall"]),
];

/// Splits a source file whose comments begin with slashes into its code, and its comments and strings.
fn code_and_prose(source: &str) -> (String, String) {
    let (mut code, mut prose) = (String::new(), String::new());
    let mut rest = source;
    while let Some(at) = rest.find(['/', '"', '\'']) {
        let before = &rest[..at];
        code.extend([before, " "]);
        rest = &rest[at..];
        let length = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").map_or(rest.len(), |end| end + 2)
        } else if rest.starts_with('"') {
            string_length(before, rest)
        } else {
            // A character, a lifetime or a division: no prose.
            rest = &rest[character_length(rest)..];
            continue;
        };
        prose.push_str(&rest[..length]);
        prose.push('\n');
        rest = &rest[length..];
    }
    (code + rest, prose)
}

/// Bytes of the string that `text` begins with. What stands before it says whether it is a raw one.
fn string_length(before: &str, text: &str) -> usize {
    let hashes = before.len() - before.trim_end_matches('#').len();
    let raw = before.trim_end_matches('#').ends_with('r');
    if raw {
        let end = format!("\"{}", "#".repeat(hashes));
        return text[1..].find(&end).map_or(text.len(), |at| 1 + at + end.len());
    }
    let mut escaped = false;
    let end = text.char_indices().skip(1).find(|(_, character)| {
        let ends = !escaped && *character == '"';
        escaped = !escaped && *character == '\\';
        ends
    });
    end.map_or(text.len(), |(at, _)| at + 1)
}

/// Bytes of a literal such as `'"'`, or of the one sign that only looks like its beginning.
fn character_length(text: &str) -> usize {
    let mut characters = text.char_indices().skip(1);
    let escaped = characters.next().is_some_and(|(_, character)| character == '\\');
    let end = characters.nth(usize::from(escaped));
    end.filter(|(_, character)| text.starts_with('\'') && *character == '\'').map_or(1, |(at, _)| at + 1)
}

/// Words in lower case, without punctuation, so that a phrase is found across the end of a line.
fn words(prose: &str) -> Vec<String> {
    let parts = prose.split(|character: char| !character.is_alphanumeric() && character != '_');
    parts.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

/// The words of an identifier in snake case or camel case.
fn words_of_identifier(identifier: &str) -> Vec<String> {
    let mut spaced = String::new();
    for character in identifier.chars() {
        if character.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(if character == '_' { ' ' } else { character });
    }
    words(&spaced)
}

/// Each banned form in these words, with its replacement.
fn findings(words: &[String], banned: &[Banned]) -> Vec<String> {
    let text = format!(" {} ", words.join(" "));
    let forms = banned.iter().flat_map(|(forms, instead)| forms.iter().map(move |form| (form, instead)));
    let found = forms.filter(|(form, _)| text.contains(&format!(" {form} ")));
    found.map(|(form, instead)| format!("{form:?}; write: {instead}")).collect()
}

/// Every file that people wrote, except these tests, whose tables hold the banned words.
fn files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    written(&root(), &mut files);
    files.retain(|file| !shown(file).starts_with("tests/arch/"));
    files
}

#[test]
fn no_prose_has_a_word_that_hides_the_actor() {
    let mut wrong = Vec::new();
    for file in files() {
        let prose = if is_one_of(&file, &CODE) { code_and_prose(&read(&file)).1 } else { read(&file) };
        let prose = FIXED_TEXTS.iter().fold(prose, |prose, fixed| prose.replace(fixed, " "));
        wrong.extend(findings(&words(&prose), &IN_PROSE).iter().map(|found| format!("{}: {found}", shown(&file))));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn no_identifier_has_a_private_word() {
    let (mut wrong, mut users) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    for file in files().iter().filter(|file| is_one_of(file, &["rs"])) {
        let code = code_and_prose(&read(file)).0;
        let identifiers: BTreeSet<&str> = code.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
        identifiers.into_iter().for_each(|name| users.entry(name.to_owned()).or_default().push(shown(file)));
    }
    assert!(users.len() > 5_000, "the identifiers were not found");
    for (name, paths) in users {
        let is_public = |path: &&String| {
            let mut lists = PUBLIC_IDENTIFIERS.iter().filter(|(names, _)| names.split(' ').any(|known| known == name));
            lists.any(|(_, places)| places.iter().any(|place| path.starts_with(place)))
        };
        for found in findings(&words_of_identifier(&name), &IN_IDENTIFIERS) {
            wrong
                .extend(paths.iter().filter(|path| !is_public(path)).map(|path| format!("{path}: {name} has {found}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn prose_and_identifiers_are_told_apart() {
    let source = r##"
        /// It takes so
        /// many.
        fn call_stand_ins<'a>(anew: &'a str) { let x = ("for \"ever", 'm', '"', r#"at "last"#, '\'', MintDot / b); }
        /* once more */
    "##;
    let (code, prose) = code_and_prose(source);
    assert_eq!(findings(&words(&prose), &IN_PROSE).len(), 4);
    assert!(code.contains("call_stand_ins") && code.contains("MintDot") && !code.contains("ever"), "{code}");
    let count = |identifier| findings(&words_of_identifier(identifier), &IN_IDENTIFIERS).len();
    assert_eq!(["call_stand_ins", "MintDot", "STAMP_BITS", "timestamp", "lookup"].map(count), [1, 1, 1, 0, 0]);
}
