//! The parameters beside `schema`.

use mks_guest_sdk::parameters;

#[derive(Debug)]
pub(crate) struct Settings {
    /// The pointer to the subschema that values must match, as the operator wrote it. `None` means the whole file.
    pub(crate) part: Option<String>,
    pub(crate) checks_formats: bool,
    pub(crate) honors_nullable: bool,
    /// Whether a schema is refused if it seems to check more than it does.
    pub(crate) is_strict: bool,
}

impl Settings {
    pub(crate) fn read() -> Result<Self, String> {
        Ok(Self {
            part: parameters::text("part")?.filter(|part| !matches!(part.as_str(), "" | "#")),
            checks_formats: switch("format", "check or ignore")?.unwrap_or(true),
            honors_nullable: switch("nullable", "true or false")?.unwrap_or(false),
            is_strict: switch("strict", "true or false")?.unwrap_or(true),
        })
    }
}

fn switch(name: &str, usual: &str) -> Result<Option<bool>, String> {
    let Some(value) = parameters::text(name)? else { return Ok(None) };
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" | "check" | "assert" | "allow" => Ok(Some(true)),
        "false" | "off" | "no" | "0" | "ignore" => Ok(Some(false)),
        _ => Err(format!("the parameter `{name}` is {value:?}; write {usual}")),
    }
}
