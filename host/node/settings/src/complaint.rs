//! Defines the error type of configuration checks, and checks that a numeric setting is within its range.

/// A validation error: the names of the settings involved, and a message. The operator sees the first setting's name
/// followed by the message.
pub(super) type Complaint = (&'static [&'static str], String);

pub(super) fn in_range(out: &mut Vec<Complaint>, fields: &'static [&'static str], value: u64, min: u64, max: u64) {
    if value < min {
        out.push((fields, format!("is {value}, the least is {min}")));
    } else if value > max {
        out.push((fields, format!("is {value}, the most is {max}")));
    }
}
