//! Decides whether the first row of a table has titles or data.

use crate::import::options::{Options, TitleRow};
use anyhow::ensure;
use csv::ByteRecord;

/// A first row of only these words is more likely a title row than data.
const USUAL_TITLES: [&str; 16] = [
    "id",
    "name",
    "value",
    "email",
    "user",
    "username",
    "sku",
    "code",
    "title",
    "description",
    "text",
    "data",
    "date",
    "price",
    "amount",
    "count",
];
const ASK_FOR_TITLE: &str = "Use --title-row with its line if it has titles, or --title-row none if it is data";

/// Whether the first row is a title row. Fails if that is ambiguous. `later` has some of the following rows.
pub(super) fn is_title_row(cells: &[String], later: &[ByteRecord], options: &Options) -> anyhow::Result<bool> {
    if let Some(chosen) = options.title_row {
        return Ok(chosen != TitleRow::None);
    }
    let cells: Vec<String> = cells.iter().map(|cell| cell.to_lowercase()).collect();
    let has = |name: &str| cells.contains(&name.trim().to_lowercase());
    let filled = Vec::from_iter(cells.iter().filter(|cell| !cell.is_empty()));
    let are_all = |is_title: &dyn Fn(&str) -> bool| !filled.is_empty() && filled.iter().all(|cell| is_title(cell));
    let is_likely = has_word_above_numbers(&cells, later)
        || filled.len() >= cells.len().min(2) && are_all(&|cell| USUAL_TITLES.contains(&cell));
    if !options.columns.is_empty() {
        let has_the_names = are_all(&|cell| options.columns.iter().any(|name| name.trim().to_lowercase() == cell));
        ensure!(!is_likely && !has_the_names, "it looks like a title row. {ASK_FOR_TITLE}");
        return Ok(false);
    }
    let chosen = [&options.key, &options.sort, &options.value];
    let is_a_title = |name: &String| !name.is_empty() && name.parse::<usize>().is_err() && has(name);
    if chosen.into_iter().flatten().any(is_a_title) {
        return Ok(true);
    }
    if options.whole {
        ensure!(
            is_likely || has("key"),
            "it may be data, and --whole needs titles. Use --title-row with its line if it has titles, or name the \
             columns with --columns"
        );
        return Ok(true);
    }
    if has("key") {
        ensure!(cells[0] == "key" || has("value") || cells.len() > 2, "it may be a title row. {ASK_FOR_TITLE}");
        return Ok(true);
    }
    // Wider tables fail anyway without --key, and that error is more helpful.
    let is_readable = cells.len() == 2 || options.key.is_some();
    ensure!(!(is_readable && is_likely), "it looks like a title row. {ASK_FOR_TITLE}");
    Ok(false)
}

/// Whether the first row has a word above a column of numbers. A row that starts with a number is data.
fn has_word_above_numbers(cells: &[String], later: &[ByteRecord]) -> bool {
    let is_above_numbers = |(at, cell): (usize, &String)| {
        let below: Vec<_> = later.iter().filter_map(|row| row.get(at)).filter(|cell| !cell.is_empty()).collect();
        // Some programs give the first column no title. An empty cell elsewhere is a missing value.
        let is_word = !is_numeric(cell.as_bytes()) && (at == 0 || !cell.is_empty());
        is_word && below.len() > 1 && below.into_iter().all(is_numeric)
    };
    !is_numeric(cells[0].as_bytes()) && cells.iter().enumerate().any(is_above_numbers)
}

/// Whether a cell is a number, a date, a time or a UUID.
fn is_numeric(cell: &[u8]) -> bool {
    let is_uuid = cell.len() == 36 && cell.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-');
    let is_of_number = |byte: &u8| byte.is_ascii_digit() || b"+-.,:/ TZtz".contains(byte);
    is_uuid || cell.iter().any(u8::is_ascii_digit) && cell.iter().all(is_of_number)
}
