//! An S3 credential that the files of a target hold, and that may be renewed there during a backup.

use crate::error::Result;
use crate::target::{Target, read_credential};
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;

/// `AwsCredential` leaves its secrets out of `Debug`.
#[derive(Debug)]
pub(super) struct CredentialFiles {
    target: Target,
    current: Mutex<Arc<AwsCredential>>,
}

impl CredentialFiles {
    pub(super) fn read(target: &Target) -> Result<Self> {
        Ok(Self { target: target.clone(), current: Mutex::new(read(target)?) })
    }

    pub(super) fn current(&self) -> Arc<AwsCredential> {
        Arc::clone(&self.current.lock())
    }

    /// Reads the files again, and returns whether they now hold another credential than `refused`.
    ///
    /// The files change one after the other. So a credential stays in use for as long as the server accepts it.
    pub(super) fn renew(&self, refused: &Arc<AwsCredential>) -> bool {
        let Ok(saved) = read(&self.target) else { return false };
        let is_new = saved != *refused;
        *self.current.lock() = saved;
        is_new
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialFiles {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Ok(self.current())
    }
}

/// `Target::location` has checked that both keys have a file.
fn read(target: &Target) -> Result<Arc<AwsCredential>> {
    let value = |name, file: &Option<PathBuf>| file.as_ref().map(|file| read_credential(name, file)).transpose();
    Ok(Arc::new(AwsCredential {
        key_id: value("access_key_file", &target.access_key_file)?.unwrap_or_default(),
        secret_key: value("secret_key_file", &target.secret_key_file)?.unwrap_or_default(),
        token: value("session_token_file", &target.session_token_file)?,
    }))
}
