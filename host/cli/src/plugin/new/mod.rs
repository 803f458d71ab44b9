//! `mks plugin new`: scaffolds a plugin that builds and passes its tests.
//!
//! The SDK and the WIT files are embedded in this binary, and copied into the new directory. Authors therefore need no
//! checkout of my-key-store, and the plugin is built against exactly the interfaces of this release.

mod sdk;

mod c;
mod go;
mod javascript;
mod python;
mod rust;

use super::check::{ADVISED_LIMIT, ADVISED_VALUES};
use super::make::defaults;
use super::make::{self, World};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The files of a new plugin: the path of each in its directory, and its text.
type Files = Vec<(String, String)>;

/// `mks plugin new`
#[derive(Clone, Debug, Args)]
pub(crate) struct NewArgs {
    /// Name of the plugin: 1 to 64 of a-z, 0-9 and `-`, a letter first
    name: String,
    /// Kind of plugin; a language that has no `resolver` starts with `value-resolver`
    #[arg(long, value_enum, default_value_t = World::Resolver)]
    #[arg(default_value_if("lang", "go", "value-resolver"))]
    #[arg(default_value_if("lang", "python", "value-resolver"))]
    world: World,
    /// Programming language
    #[arg(long, value_enum, default_value_t = Lang::Rust)]
    lang: Lang,
    /// Directory to create [default: the name of the plugin]
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
}

/// Languages that have a template.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Lang {
    /// For all worlds; small and fast
    Rust,
    /// For `value-resolver`, `datatype` and `inspector`; 3 MB, as it includes Go's runtime
    Go,
    /// For resolvers, data types and inspectors; 1.6 MB, as it includes the JavaScript engine
    Js,
    /// For `resolver` and `inspector`; 4 KB, without the C library
    C,
    /// For `value-resolver`, `datatype` and `inspector`; 19 MB, as it includes the interpreter
    Python,
}

pub(super) fn new(args: &NewArgs, output: &Output) -> Result<(), Failure> {
    if !is_name(&args.name) {
        let what =
            format!("`{}` is not a valid plugin name: use 1 to 64 of a-z, 0-9 and `-`, a letter first", args.name);
        return Err(Failure::Usage(what));
    }
    let directory = args.directory.clone().unwrap_or_else(|| PathBuf::from(&args.name));
    let mut files = files(args)?;
    if args.world == World::Datatype {
        files.push((defaults::FILE.into(), defaults::TEMPLATE.into()));
    }
    write(&directory, &files)?;
    if matches!(args.lang, Lang::C) {
        // Generate the headers now, so that an editor finds them before the first build.
        make::c_bindings(&directory)?;
    }
    let shown = directory.display().to_string();
    let result = json!({ "directory": directory, "files": files.iter().map(|(path, _)| path).collect::<Vec<_>>() });
    output.result(&result, |_| {
        let name = &args.name;
        let test = match args.lang {
            Lang::Rust => "\n  cargo test",
            Lang::Go => "\n  go test",
            Lang::Js | Lang::C | Lang::Python => "",
        };
        let flags = match args.lang {
            _ if args.world == World::Inspector => ADVISED_VALUES,
            Lang::Rust | Lang::C => "",
            Lang::Go | Lang::Js | Lang::Python => ADVISED_LIMIT,
        };
        format!("created {shown}. Next:\n  cd {shown}{test}\n  mks plugin build\n  mks plugin check {name}.wasm{flags}")
    })
}

fn files(args: &NewArgs) -> Result<Files, Failure> {
    let of = |world| match args.lang {
        Lang::Rust => Some(rust::files(&args.name, world)),
        Lang::Go => go::files(&args.name, world),
        Lang::Js => javascript::files(&args.name, world),
        Lang::C => c::files(&args.name, world),
        Lang::Python => python::files(&args.name, world),
    };
    of(args.world).ok_or_else(|| {
        let worlds = World::value_variants().iter().filter(|world| of(**world).is_some());
        let worlds: Vec<&str> = worlds.map(|world| world.name()).collect();
        Failure::Usage(format!(
            "this language has a template for --world {} only. Nothing was written; --lang rust has all worlds",
            worlds.join(" or ")
        ))
    })
}

fn is_name(name: &str) -> bool {
    let known = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=64).contains(&name.len())
        && name.bytes().all(known)
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && !name.ends_with('-')
        && !name.contains("--")
}

/// Writes `files` into a directory that must be empty or absent.
fn write(directory: &Path, files: &[(String, String)]) -> anyhow::Result<()> {
    let shown = directory.display();
    let taken = std::fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
    if taken || directory.is_file() {
        bail!("{shown} already exists and is not empty; nothing was written. Choose another name, or --directory");
    }
    for (path, text) in files {
        let file = directory.join(path);
        let parent = file.parent().unwrap_or(directory);
        std::fs::create_dir_all(parent).with_context(|| format!("can't create {}", parent.display()))?;
        std::fs::write(&file, text).with_context(|| format!("can't write {}", file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_in_c_has_its_source_and_headers_of_its_world() {
        let home = tempfile::tempdir().expect("a directory");
        write(home.path(), &c::files("biggest", World::Resolver).expect("a template")).expect("a new one");
        make::c_bindings(home.path()).expect("bindings");
        let text = |path: &str| std::fs::read_to_string(home.path().join(path)).expect("there");
        assert!(text("plugin.c").contains("resolver_string_dup(&info->name, \"biggest\")"));
        let header = text("gen/resolver.h");
        for function in ["void exports_resolve_describe(", "void exports_resolve_by_metadata("] {
            assert!(header.contains(function) && text("plugin.c").contains(function), "{function}: {header}");
        }
        assert!(text("gen/stdlib.h").contains("malloc") && home.path().join("gen/resolver_component_type.o").is_file());
    }

    #[test]
    fn a_name_must_be_valid_for_both_a_node_and_cargo() {
        for name in ["a", "longest", "cart-2", "x1"] {
            assert!(is_name(name), "{name}");
        }
        for name in ["", "A", "1a", "-a", "a-", "a--b", "a_b", "a b", &"x".repeat(65)] {
            assert!(!is_name(name), "{name}");
        }
    }

    #[test]
    fn a_non_empty_directory_is_not_changed() {
        let home = tempfile::tempdir().expect("a directory");
        std::fs::write(home.path().join("mine"), "mine").expect("writable");
        let error = write(home.path(), &rust::files("x", World::Resolver)).expect_err("not empty");
        assert!(error.to_string().contains("nothing was written"), "{error}");
        write(&home.path().join("new"), &rust::files("x", World::Datatype)).expect("a new one");
        assert!(home.path().join("new/sdk/guest-sdk/src/lib.rs").is_file());
    }
}
