//! The stored format of a repository: the paths of its files, their encoding, and their content. Nothing here reads or
//! writes a file.

pub(crate) mod layout;
pub(crate) mod codec;
pub(crate) mod header;
pub(crate) mod catalog;
pub(crate) mod manifest;
pub(crate) mod pages;
pub(crate) mod parts;
