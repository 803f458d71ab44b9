//! Answers the commands of other stores with ours. clap would suggest a command with a similar spelling.

use clap::error::{ContextKind, ContextValue, Error};

pub(in crate::flags) fn add(mut error: Error) -> Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let typed = text(ContextKind::InvalidSubcommand).to_lowercase();
    let is_after_set = text(ContextKind::Usage).contains(" set [OPTIONS]");
    let tip = match typed.as_str() {
        "" => return error,
        _ if is_after_set => "`mks put KEY VALUE` stores a value. `mks set` is for sets, and has add, rm and members",
        "incr" | "decr" => "`mks counter add KEY AMOUNT` changes a counter",
        "expire" | "persist" => "`mks touch KEY --ttl TIME` changes a lifetime",
        "map" | "hset" | "hget" => "a map has `mks apply KEY set FIELD VALUE` and `mks view KEY get FIELD`",
        "keys" => "`mks list` shows the keys",
        "dev" | "up" | "serve" | "server" => "`mks demo` runs a temporary cluster, and `mks start` a node",
        _ => return error,
    };
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
