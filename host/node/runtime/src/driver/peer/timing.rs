//! Encodes what a frame tells about the speed of its sender and its link.

use mks_logic::model::time::MonoUs;
use mks_logic::protocol::timing::{DiskDelay, FrameTiming, SpeedReport};
use mks_proto::v1::{self as wire, Frame};

/// The timing of a frame that leaves at `sent_us`. Delays are capped at 71 minutes.
#[must_use]
pub fn to_wire(sent_us: MonoUs, echo_us: Option<MonoUs>, report: SpeedReport) -> wire::FrameTiming {
    let capped = |delay_us| u32::try_from(delay_us).unwrap_or(u32::MAX);
    wire::FrameTiming {
        sent_us,
        echo_us,
        disk_read_us: capped(report.disk.read_us),
        disk_write_us: capped(report.disk.write_us),
        nearest_us: capped(report.nearest_us),
    }
}

/// Reads the timing of a frame.
#[must_use]
pub fn from_wire(frame: &Frame, is_bulk: bool) -> FrameTiming {
    let timing = frame.timing.unwrap_or_default();
    let disk = DiskDelay { read_us: timing.disk_read_us.into(), write_us: timing.disk_write_us.into() };
    FrameTiming { echo_us: timing.echo_us, report: SpeedReport { disk, nearest_us: timing.nearest_us.into() }, is_bulk }
}
