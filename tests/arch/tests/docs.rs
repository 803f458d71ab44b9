//! The pages: links lead somewhere, the summary is complete, and the architecture page names what is here.

use crate::words::shown;
use crate::{crates, read, root};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const ARCHITECTURE: &str = "ARCHITECTURE.md";
/// Pages beside `docs/`.
const FRONT: [&str; 5] = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"];
/// Folders whose files pages name by their path.
const FOLDERS: [&str; 7] = ["host/", "proto/", "guest-sdk/", "plugins/", "tests/", "docs/", "scripts/"];

/// All Markdown files below a directory.
fn markdown(directory: &Path, into: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() && !path.ends_with("node_modules") {
            markdown(&path, into);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            into.push(path);
        }
    }
}

/// The page without its code blocks. Lines keep their numbers.
fn without_blocks(page: &str) -> String {
    let mut inside = false;
    let mut text = String::with_capacity(page.len());
    for line in page.lines() {
        let fence = line.trim_start().starts_with("```");
        if !inside && !fence {
            text.push_str(line);
        }
        inside ^= fence;
        text.push('\n');
    }
    text
}

/// Words in backquotes.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Targets of the links on a line, written as `[text](target)` or as `[name]: target`.
fn targets(line: &str) -> Vec<&str> {
    let mut found = Vec::new();
    // Code is left out. Where the text of a link is code, its target begins the part that follows.
    for part in line.split('`').step_by(2) {
        found.extend(part.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next()));
    }
    if let Some((name, target)) = line.split_once("]: ")
        && name.starts_with('[')
    {
        found.extend(target.split_whitespace().next());
    }
    found
}

/// The anchor that GitHub gives to a heading: lower case, spaces as hyphens, no punctuation, no markup.
fn anchor(heading: &str) -> String {
    let mut text = String::new();
    let mut rest = heading.trim();
    // Of a link, the text counts.
    while let Some((before, link)) = rest.split_once("](") {
        text.push_str(before);
        rest = link.split_once(')').map_or("", |(_, after)| after);
    }
    text.push_str(rest);
    let kept = text.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).flat_map(char::to_lowercase).collect()
}

/// The anchors of a page. A heading that comes again gets a number.
fn anchors(page: &str) -> BTreeSet<String> {
    let text = without_blocks(page);
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut all = BTreeSet::new();
    for line in text.lines().filter(|line| line.starts_with('#')) {
        let name = anchor(line.trim_start_matches('#'));
        let earlier = seen.entry(name.clone()).or_default();
        all.insert(if *earlier == 0 { name } else { format!("{name}-{earlier}") });
        *earlier += 1;
    }
    all
}

/// Why a link of the page at `from` leads nowhere.
fn fault(from: &Path, link: &str) -> Option<String> {
    let (path, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { from.to_path_buf() } else { from.parent()?.join(path) };
    let Ok(target) = target.canonicalize() else { return Some("there is no such file".to_owned()) };
    if !target.starts_with(root().canonicalize().ok()?) {
        return Some("it leads out of the repository".to_owned());
    }
    if heading.is_empty() {
        return None;
    }
    let found = target.is_file() && anchors(&read(&target)).contains(heading);
    (!found).then(|| format!("{} has no heading #{heading}", shown(&target)))
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut pages = FRONT.map(|page| root().join(page)).to_vec();
    markdown(&root().join("docs"), &mut pages);
    assert!(pages.len() > FRONT.len(), "the pages were not found");
    let mut wrong = Vec::new();
    for page in pages {
        for (number, line) in without_blocks(&read(&page)).lines().enumerate() {
            for link in targets(line).into_iter().filter(|link| !link.contains("://") && !link.starts_with("mailto:")) {
                let reason = fault(&page, link);
                wrong.extend(reason.map(|reason| format!("{}:{}: {link}: {reason}", shown(&page), number + 1)));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_summary_lists_every_page_once() {
    let docs = root().join("docs");
    let summary = docs.join("SUMMARY.md");
    let text = read(&summary);
    let links = text.lines().flat_map(targets);
    let listed: Vec<PathBuf> = links.filter_map(|link| docs.join(link).canonicalize().ok()).collect();
    let mut pages = FRONT.map(|page| root().join(page)).to_vec();
    markdown(&docs, &mut pages);
    for page in pages.iter().filter(|page| **page != summary) {
        let path = page.canonicalize().unwrap();
        let count = listed.iter().filter(|listed| **listed == path).count();
        assert_eq!(count, 1, "docs/SUMMARY.md must list {} once", shown(page));
    }
}

#[test]
fn pages_name_only_files_that_exist() {
    let mut pages = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"].map(|page| root().join(page)).to_vec();
    markdown(&root().join("docs"), &mut pages);
    let mut wrong = Vec::new();
    for page in pages {
        let text = without_blocks(&read(&page));
        let paths = quoted(&text).filter(|name| !name.contains(char::is_whitespace));
        for path in paths.filter(|name| FOLDERS.iter().any(|folder| name.starts_with(folder))) {
            // A wildcard stands for all files that fit.
            let fixed = path.split('*').next().unwrap_or_default();
            if !root().join(fixed).exists() {
                wrong.push(format!("{}: {path}", shown(&page)));
            }
        }
    }
    assert!(wrong.is_empty(), "there are no such files: {wrong:#?}");
}

/// The README, and the pages of `docs/` outside `design/` and `development/`.
fn pages_for_users() -> Vec<PathBuf> {
    let mut pages = vec![root().join("README.md")];
    markdown(&root().join("docs"), &mut pages);
    pages.retain(|page| !["docs/design/", "docs/development/"].iter().any(|folder| shown(page).starts_with(folder)));
    pages
}

#[test]
fn examples_call_mks_without_the_script_of_the_clone() {
    for page in pages_for_users() {
        assert!(!read(&page).contains("$ ./dev mks "), "{}: write `mks`", shown(&page));
    }
}

/// This also covers the pages whose commands no test runs against the demo.
#[test]
fn no_two_pages_create_the_same_keyspace() {
    let mut creators = BTreeMap::new();
    for page in pages_for_users() {
        let text = read(&page);
        let commands = text.lines().filter(|line| line.starts_with("$ mks "));
        for name in commands.filter_map(|line| line.split_once(" keyspace create ")?.1.split(' ').next()) {
            let first = creators.entry(name.to_owned()).or_insert_with(|| shown(&page));
            assert_eq!(*first, shown(&page), "both pages create the keyspace {name}");
        }
    }
    assert!(creators.len() > 10, "the commands were not found");
}

/// The first word of each line in the first block of code of a section.
fn listed(page: &str, heading: &str) -> BTreeSet<String> {
    let section = page.split(&format!("\n## {heading}\n")).nth(1).unwrap_or_default();
    let lines = section.split("```").nth(1).unwrap_or_default().lines().skip(1);
    lines.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

#[test]
fn the_architecture_page_names_every_crate_and_every_module_of_the_logic() {
    let page = read(&root().join(ARCHITECTURE));
    let entry = |name: String| if name.starts_with("plugins/") { "plugins/*".to_owned() } else { name };
    assert_eq!(listed(&page, "Crates"), crates().into_iter().map(entry).collect());
    let logic = read(&root().join("host/logic/src/lib.rs"));
    let modules = logic.lines().filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';'));
    assert_eq!(listed(&page, "The modules of the logic"), modules.map(str::to_owned).collect());
}

#[test]
fn links_and_anchors_are_read_as_github_does() {
    assert_eq!(targets("see [a](b.md) and [`c`](d.md#e), not `[x](y)`"), ["b.md", "d.md#e"]);
    assert_eq!(targets("[name]: docs/x.md"), ["docs/x.md"]);
    assert_eq!(anchor("What `R + W > N` means, in short"), "what-r--w--n-means-in-short");
    assert_eq!(anchor("`QUORUM_LOST`"), "quorum_lost");
    assert_eq!(anchor("See [the page](other.md)!"), "see-the-page");
    let page = "# One\n```console\n# no heading\n```\n## Two\n## Two\n";
    assert_eq!(anchors(page).into_iter().collect::<Vec<_>>(), ["one", "two", "two-1"]);
}
