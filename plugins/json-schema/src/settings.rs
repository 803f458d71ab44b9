//! The parameters beside `schema`.

use mks_guest_sdk::parameters;

#[derive(Debug)]
pub(crate) struct Settings {
    /// The pointer to the subschema that values must match, as the operator wrote it. `None` means the whole file.
    pub(crate) part: Option<String>,
    pub(crate) checks_formats: bool,
    pub(crate) honors_nullable: bool,
}

impl Settings {
    pub(crate) fn read() -> Result<Self, String> {
        Ok(Self {
            part: parameters::text("part")?.filter(|part| !matches!(part.as_str(), "" | "#")),
            checks_formats: switch("format", "check or ignore")?,
            honors_nullable: switch("nullable", "true or false")?,
        })
    }
}

fn switch(name: &str, usual: &str) -> Result<bool, String> {
    let Some(value) = parameters::text(name)? else { return Ok(false) };
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" | "check" | "assert" | "allow" => Ok(true),
        "false" | "off" | "no" | "0" | "ignore" => Ok(false),
        _ => Err(format!("the parameter `{name}` is {value:?}; write {usual}")),
    }
}
