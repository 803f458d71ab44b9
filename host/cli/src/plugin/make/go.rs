//! Builds plugins in Go, with the standard compiler.

use super::module::Module;
use super::wasi;
use super::world::{self, World};
use anyhow::{Context as _, Result, bail, ensure};
use std::path::Path;
use std::process::{Command, Stdio};

/// Go 1.24 is the first release with `//go:wasmexport`.
const MINOR_VERSION_MIN: u32 = 24;
/// Builds a library, with neither local paths nor the state of a repository in it. These would change the hash.
const BUILD: [&str; 4] = ["build", "-buildmode=c-shared", "-trimpath", "-buildvcs=false"];
/// The worlds of the SDK, each with the start of the names of its exports.
const WORLDS: [(&str, World); 3] = [
    ("my-key-store:resolver/", World::ValueResolver),
    ("my-key-store:datatype/", World::Datatype),
    ("my-key-store:inspector/", World::Inspector),
];

pub(super) fn component(directory: &Path) -> Result<Vec<u8>> {
    check_version(&ask(directory, &["version"]))?;
    // The SDK replaces the sources of math/rand, which are private (guest-sdk/go/datatype/random_wasip1.go).
    let linking = format!("-ldflags={} -checklinkname=0", linker_flags(&ask(directory, &["env", "GOFLAGS"])));
    let home = tempfile::tempdir().context("can't create a temporary directory")?;
    let file = home.path().join("module.wasm");
    let status = go(directory).args(BUILD).args([&linking, "-o"]).arg(&file).stdout(Stdio::null()).status();
    let status = status.context("can't run go")?;
    ensure!(status.success(), "the plugin does not compile ({status}); see the compiler's errors above");
    let mut module = Module::parse(std::fs::read(&file).context("can't read the output of the compiler")?)?;
    let mut exported = WORLDS.into_iter().filter(|(prefix, _)| module.exports_any(prefix));
    let (Some((_, world)), None) = (exported.next(), exported.next()) else {
        bail!(
            "the plugin must import exactly one of my-key-store/sdk/resolver, my-key-store/sdk/datatype and \
             my-key-store/sdk/inspector. Nothing was built; `mks plugin new --lang go` shows how"
        );
    };
    world::declare(&mut module, world)?;
    wasi::component(&module)
}

fn go(directory: &Path) -> Command {
    let mut go = Command::new("go");
    go.current_dir(directory).envs([("GOOS", "wasip1"), ("GOARCH", "wasm"), ("CGO_ENABLED", "0")]);
    go
}

/// Returns the output of `go`, or nothing if Go is missing. The directory matters: go.mod may select another release.
fn ask(directory: &Path, arguments: &[&str]) -> String {
    let output = go(directory).args(arguments).stderr(Stdio::inherit()).output();
    String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()).into_owned()
}

/// The author's `-ldflags` in GOFLAGS, which those of the command line would replace.
fn linker_flags(goflags: &str) -> &str {
    let (before, rest) = goflags.trim_end().rsplit_once("-ldflags=").unwrap_or_default();
    let end = before.chars().next_back().filter(|last| ['"', '\''].contains(last)).unwrap_or(' ');
    rest.split(end).next().unwrap_or_default()
}

/// Checks the output of `go version`.
fn check_version(output: &str) -> Result<()> {
    let minor = output.split_once("go1.").and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
    let lacks = match minor.and_then(|minor| minor.parse::<u32>().ok()) {
        Some(MINOR_VERSION_MIN..) => return Ok(()),
        Some(minor) => format!("a newer Go than 1.{minor}"),
        None => "go".to_owned(),
    };
    bail!(
        "plugins in Go need Go 1.{MINOR_VERSION_MIN} or later on the PATH. Install it from https://go.dev/dl (missing \
         here: {lacks})"
    )
}

#[cfg(test)]
mod tests {
    use super::{check_version, linker_flags};

    #[test]
    fn the_linker_flags_of_the_author_are_kept() {
        let goflags = ["-tags=a\n", "-ldflags=-s -tags=a\n", "-tags=a '-ldflags=-X main.version=1' -v\n"];
        assert_eq!(goflags.map(linker_flags), ["", "-s", "-X main.version=1"]);
    }

    #[test]
    fn a_missing_or_old_go_is_named() {
        for output in ["go version go1.24.0 linux/amd64", "go version go1.27rc1 x", "go version devel go1.28-1a2b x"] {
            check_version(output).expect(output);
        }
        for (output, lacks) in [("", "here: go)"), ("go version go1.9.8 linux/amd64", "a newer Go than 1.9)")] {
            let error = check_version(output).expect_err(output).to_string();
            assert!(error.contains("Go 1.24 or later") && error.ends_with(lacks), "{error}");
        }
    }
}
