//! What the tests of one run share. Each test is a process of its own, so they share files under a lock.

pub(crate) mod native_code;

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::SystemTime;
use std::{env, process};

/// Tells this run from earlier ones. A run is all lanes of `./dev test`, one call of nextest, or one test binary.
static RUN: LazyLock<String> = LazyLock::new(|| {
    let given = env::var("DEV_TEST_RUN").or_else(|_| env::var("NEXTEST_RUN_ID"));
    given.unwrap_or_else(|_| format!("{} {:?}", process::id(), SystemTime::now()))
});

/// A folder that is empty at the start of each run, and that one test uses at a time.
#[derive(Debug)]
pub struct SharedFolder {
    pub path: PathBuf,
    _lock: File,
}

/// The directory of the running test's profile, such as `target/debug`.
pub(crate) fn profile_directory() -> PathBuf {
    let test = env::current_exe().expect("a running test has a path");
    test.ancestors().nth(5).expect("tests are in target/PROFILE/build/PACKAGE/HASH/out").to_owned()
}

impl SharedFolder {
    /// Waits until no other test has the folder `name`.
    #[must_use]
    pub fn lock(name: &str) -> Self {
        let all = profile_directory().with_file_name("tmp").join("shared");
        fs::create_dir_all(&all).expect("the build directory is writable");
        let lock = File::create(all.join(format!("{name}.lock"))).expect("the build directory is writable");
        lock.lock().expect("the build directory supports locks");
        let (path, last_run) = (all.join(name), all.join(format!("{name}.run")));
        if fs::read_to_string(&last_run).ok().as_ref() != Some(&RUN) {
            drop(fs::remove_dir_all(&path));
            fs::create_dir(&path).and_then(|()| fs::write(last_run, &*RUN)).expect("the build directory is writable");
        }
        Self { path, _lock: lock }
    }
}

/// Calls `make` in the first test of a run that asks for `name`. The other tests wait for its result.
pub fn once_per_run<T: Serialize + DeserializeOwned>(name: &str, make: impl FnOnce() -> T) -> T {
    let folder = SharedFolder::lock(name);
    let file = folder.path.join("result.json");
    fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_else(|| {
        let made = make();
        fs::write(file, serde_json::to_vec(&made).expect("it has a form in JSON")).expect("the folder is writable");
        made
    })
}
