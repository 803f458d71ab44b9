//! The file formats that several commands read or write.

pub(crate) mod lines;
pub(crate) mod json_lines;
pub(crate) mod states;
pub(crate) mod export_csv;
