//! Keeps the backup of an interrupted restore until that restore is repeated.

use crate::error::{ErrorKind, Result};
use crate::format::layout::{HELD, Hold};
use crate::repository::Repository;
use bytes::Bytes;

impl Repository {
    /// Lists the holds on all backups.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn holds(&self) -> Result<Vec<Hold>> {
        Ok(self.files.list(HELD).await?.iter().filter_map(|file| Hold::of_listed(&file.name)).collect())
    }

    /// Stores a hold. Returns `false` if the store refuses that, as it does for a caller that may only read.
    ///
    /// # Errors
    /// If the store is unreachable.
    pub async fn hold(&self, hold: &Hold) -> Result<bool> {
        match self.files.put(&hold.path()?, Bytes::new()).await {
            Ok(()) => self.files.flush().await.map(|()| true),
            Err(error) if error.kind() == ErrorKind::Unreachable => Err(error),
            Err(_) => Ok(false),
        }
    }

    /// Removes the holds for which `has_ended` is true.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn release(&self, has_ended: impl Fn(&Hold) -> bool) -> Result<()> {
        for hold in self.holds().await? {
            if has_ended(&hold) {
                self.files.remove(&hold.path()?).await?;
            }
        }
        Ok(())
    }
}
