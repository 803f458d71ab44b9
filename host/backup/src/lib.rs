//! Backup repositories, in a folder or in S3.
