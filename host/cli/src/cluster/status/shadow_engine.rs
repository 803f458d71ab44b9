//! Formats the status of a running node's shadow engine.

use crate::ui::units;
use mks_proto::v1::StoreShadow;
use serde_json::{Value, json};

/// Converts the status of a running node's shadow engine to JSON.
pub(super) fn shadow_json(shadow: &StoreShadow) -> Value {
    json!({
        "engine": shadow.engine, "state": shadow.state, "reason": shadow.reason, "batches": shadow.batches,
        "lag": shadow.lag, "queue_bytes": shadow.queue_bytes, "filled": shadow.filled, "compared": shadow.compared,
        "differing": shadow.differing, "samples": shadow.samples, "store_write_us": shadow.store_write_us,
        "write_us": shadow.write_us, "disk_bytes": shadow.disk_bytes,
    })
}

/// Formats the status of a running node's shadow engine as one line.
pub(super) fn shadow_text(shadow: &StoreShadow) -> String {
    let StoreShadow { engine, state, reason, batches, lag, filled, compared, differing, .. } = shadow;
    let state = match state.as_str() {
        "filling" => format!("is filling, {filled} entries so far"),
        "behind" => format!("HAS STOPPED, it was too slow: {reason}"),
        "failed" => format!("HAS FAILED: {reason}"),
        state => format!("is {state}"),
    };
    // The store has written `lag` more batches than the shadow, so compare the time per batch.
    let of_store = shadow.store_write_us as f64 / (batches + lag) as f64;
    let speed = match shadow.write_us as f64 / *batches as f64 / of_store {
        times if times.is_finite() => format!(", writes take {times:.1} times as long as in the store"),
        _ => String::new(),
    };
    let disk = units::bytes(shadow.disk_bytes);
    format!(
        "shadow: {engine} {state}; {lag} batches behind, {compared} entries compared, {differing} differ{speed}, {disk} on \
         disk"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shadow_status_is_one_line() {
        let following = StoreShadow {
            engine: "rocksdb".into(),
            state: "following".into(),
            batches: 90,
            lag: 10,
            compared: 5,
            store_write_us: 1_000,
            write_us: 1_800,
            ..StoreShadow::default()
        };
        let text = shadow_text(&following);
        assert!(
            text.starts_with("shadow: rocksdb is following; 10 batches behind, 5 entries compared, 0 differ"),
            "{text}"
        );
        assert!(text.contains("2.0 times as long") && !text.contains('\n'), "{text}");
        let failed =
            StoreShadow { state: "failed".into(), reason: "the disk is full".into(), ..StoreShadow::default() };
        let text = shadow_text(&failed);
        assert!(text.contains("HAS FAILED: the disk is full") && !text.contains("times"), "{text}");
        assert_eq!(shadow_json(&failed)["reason"], "the disk is full");
    }
}
