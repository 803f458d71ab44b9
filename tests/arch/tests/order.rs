//! Modules form a list, not a web: each imports only the sibling modules that its parent declares before it.
//!
//! The rule holds in all crates and at every depth, so no modules import each other in a circle. A module may
//! use what its parents define, and tests may use everything.

use crate::{crates, is_generated, product_code, read, root};
use std::collections::BTreeMap;
use std::path::Path;

/// A path from the root of a crate, such as `["node", "jobs", "JobFor"]`.
type ItemPath = Vec<String>;

/// The product code of each module of a crate.
type Modules = BTreeMap<ItemPath, String>;

/// The child modules in the order of their declarations. Modules for tests are left out.
fn declared(code: &str) -> Vec<&str> {
    let mut modules = Vec::new();
    let mut above = "";
    for line in code.lines() {
        let declaration = line
            .split_once("mod ")
            .filter(|(visible, _)| matches!(*visible, "" | "pub " | "pub(crate) " | "pub(super) "));
        let name = declaration.and_then(|(_, rest)| rest.strip_suffix(';'));
        if above != "#[cfg(test)]" {
            modules.extend(name);
        }
        above = line;
    }
    modules
}

/// Reads a module and all modules below it.
fn load(sources: &Path, module: &ItemPath, into: &mut Modules) {
    let path = sources.join(module.join("/"));
    let candidates = [path.join("lib.rs"), path.join("mod.rs"), path.with_extension("rs")];
    let file = candidates.iter().find(|file| file.is_file()).unwrap_or_else(|| panic!("{path:?} has no file"));
    let code = if is_generated(file) { String::new() } else { product_code(&read(file)) };
    for child in declared(&code) {
        load(sources, &[module.as_slice(), &[child.to_owned()]].concat(), into);
    }
    into.insert(module.clone(), code);
}

/// Expands the path at the start of `text`, such as `a::{b, c::D}`, below `prefix`. Returns the text behind it.
fn expand<'a>(text: &'a str, mut prefix: ItemPath, into: &mut Vec<ItemPath>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = expand(rest, prefix.clone(), into);
            let Some(end) = rest.find([',', '}']) else { return "" };
            let closes = rest[end..].starts_with('}');
            rest = &rest[end + 1..];
            if closes {
                return rest;
            }
        }
    }
    let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()));
    match name {
        "" => return rest,
        "crate" => prefix.clear(),
        "super" => drop(prefix.pop()),
        "self" => {}
        _ => prefix.push(name.to_owned()),
    }
    if let Some(rest) = rest.strip_prefix("::") {
        return expand(rest, prefix, into);
    }
    into.push(prefix);
    rest
}

/// All paths in the code of `module` that begin with one of these names, from the root of the crate.
fn paths(module: &[String], code: &str, first_names: &[&str]) -> Vec<ItemPath> {
    let mut paths = Vec::new();
    for name in first_names {
        let begins_path = |at: &usize| !code[..*at].ends_with(|c: char| c.is_alphanumeric() || "_:".contains(c));
        for at in code.match_indices(&format!("{name}::")).map(|(at, _)| at).filter(begins_path) {
            expand(&code[at..], module.to_vec(), &mut paths);
        }
    }
    paths
}

/// The imports that the order of their modules forbids, as text.
fn misplaced(modules: &Modules) -> Vec<String> {
    let mut wrong = Vec::new();
    for (module, code) in modules {
        for import in paths(module, code, &["crate", "super"]) {
            let depth = module.iter().zip(&import).take_while(|(own, other)| own == other).count();
            let (Some(own), Some(name)) = (module.get(depth), import.get(depth)) else { continue };
            let (parent, parent_code) = (&module[..depth], &modules[&module[..depth]]);
            let order = declared(parent_code);
            // An item that the parent takes from one of its children belongs to that child.
            let from_children = paths(parent, parent_code, &order);
            let source = from_children.iter().find(|path| path.last() == Some(name) && !order.contains(&name.as_str()));
            let other = source.map_or(name, |path| &path[depth]);
            let place = |name: &String| order.iter().position(|listed| listed == name);
            if place(other) > place(own) {
                wrong.push(format!("{} imports {}", module.join("::"), import.join("::")));
            }
        }
    }
    wrong
}

#[test]
fn each_module_imports_only_the_siblings_that_are_declared_before_it() {
    let (mut count, mut wrong) = (0, Vec::new());
    for name in crates().iter().filter(|name| root().join(name).join("src/lib.rs").is_file()) {
        let mut modules = Modules::new();
        load(&root().join(name).join("src"), &Vec::new(), &mut modules);
        count += modules.len();
        wrong.extend(misplaced(&modules).into_iter().map(|import| format!("{name}: {import}")));
    }
    assert!(count > 300, "only {count} modules were found");
    assert!(wrong.is_empty(), "declare the imported module earlier, or move the item: {wrong:#?}");
}

#[test]
fn an_import_from_a_later_sibling_is_found_in_every_form() {
    let check = |code: &str| {
        let files = [
            ("", "mod low;\nmod group;\nmod high;\n"),
            ("group", "mod first;\nmod second;\npub use second::Late;\npub struct Shared;\n"),
            ("group first", code),
        ];
        let module = |(path, code): (&str, &str)| (path.split_whitespace().map(String::from).collect(), code.into());
        misplaced(&files.into_iter().map(module).collect()).len()
    };
    assert_eq!(check("use crate::low::{A, high};\nuse super::Shared;\npub(super) fn f() {}"), 0);
    assert_eq!(check("use crate::{low::{A, B}, high::{self as h, C},\n};"), 2);
    assert_eq!(check("fn f() { super::super::high::g() }"), 1);
    assert_eq!(check("use super::second::A;\nuse crate::group::Late;"), 2);
}

#[test]
fn modules_of_tests_have_no_place_in_the_order() {
    let lib = "//! mod no;\npub mod a;\npub(crate) mod b;\n#[cfg(test)]\nmod no;\n#[cfg(feature = \"x\")]\nmod c;\nmod tests {\n";
    assert_eq!(declared(lib), ["a", "b", "c"]);
}

/// The modules of its own package that a Python module imports, also within functions and for type checkers.
fn python_imports(code: &str) -> Vec<String> {
    let imports = code.lines().filter_map(|line| line.trim().strip_prefix("from .")?.split_once(" import "));
    let modules = imports.flat_map(|(module, names)| if module.is_empty() { names } else { module }.split(", "));
    modules.filter_map(|module| module.split([' ', '.']).next()).map(String::from).collect()
}

#[test]
fn the_modules_of_the_python_client_import_each_other_in_no_circle() {
    assert_no_circle("clients/python/src/mks_client");
}

fn assert_no_circle(package: &str) {
    let files = std::fs::read_dir(root().join(package)).expect("the folder exists");
    let module = |file: std::fs::DirEntry| {
        let name = file.file_name().to_str()?.strip_suffix(".py")?.to_owned();
        Some((name, python_imports(&read(&file.path()))))
    };
    let mut left: BTreeMap<_, _> = files.flatten().filter_map(module).collect();
    assert!(left.values().any(|imports| imports.len() > 3), "the imports were not found");
    while let Some((leaf, _)) = left.iter().find(|(_, imports)| imports.iter().all(|name| !left.contains_key(name))) {
        left.remove(&leaf.clone());
    }
    assert!(left.is_empty(), "these modules are in a circle, or import one: {:?}", left.keys());
}
