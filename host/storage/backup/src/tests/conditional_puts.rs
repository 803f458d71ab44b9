//! The answers of S3 servers to a put that must not replace a file.

use super::servers::{Treatment, proxy};
use crate::{Repository, Target};
use std::sync::Mutex;
use std::sync::mpsc::channel;

const CONFLICT: Treatment = Treatment::Refuse(409, "ConditionalRequestConflict");

/// Writes a new file to a server that gives `answers` to the puts. Returns whether the file counts as written, and for
/// each put whether it had the condition.
async fn put_new<const N: usize>(answers: [Treatment; N]) -> (bool, Vec<bool>) {
    let (answers, (sender, puts)) = (Mutex::new(answers.into_iter()), channel());
    let endpoint = proxy(String::new(), move |head| {
        if !head.starts_with("PUT ") {
            return Treatment::Refuse(404, "NoSuchKey");
        }
        sender.send(head.contains("if-none-match: *")).unwrap();
        answers.lock().unwrap().next().unwrap_or(Treatment::Refuse(400, "TooManyPuts"))
    });
    let credential = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&credential, "hunter2").unwrap();
    let [access_key_file, secret_key_file] = [(); 2].map(|()| Some(credential.path().to_owned()));
    let target = Target { url: "s3://bucket".into(), endpoint, access_key_file, secret_key_file, ..Target::default() };
    let repository = Repository::on(crate::store::open(&target).await.unwrap(), "proxy", None);
    let is_written = repository.files.put_new("backups/a", "manifest".into()).await.unwrap();
    (is_written, puts.try_iter().collect())
}

#[tokio::test]
async fn a_put_that_conflicts_with_another_is_repeated_with_its_condition() {
    assert_eq!(put_new([CONFLICT, Treatment::Answer("")]).await, (true, vec![true, true]));
    assert_eq!(put_new([CONFLICT, Treatment::Refuse(412, "PreconditionFailed")]).await, (false, vec![true, true]));
}

#[tokio::test]
async fn a_server_without_conditional_puts_gets_a_plain_one() {
    // The second put has no checksum, because the answer does not say what the server lacks.
    let refusal = || Treatment::Refuse(501, "NotImplemented");
    assert_eq!(put_new([refusal(), refusal(), Treatment::Answer("")]).await, (true, vec![true, true, false]));
}
