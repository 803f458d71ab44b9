//! The two text formats of `/metrics`, and the content negotiation between them.

/// A format of `/metrics`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Format {
    /// OpenMetrics 1.0.
    #[default]
    OpenMetrics,
    /// The Prometheus text format, 0.0.4. Many collectors other than Prometheus read only this format.
    Text,
}

impl Format {
    /// The HTTP content type of a `/metrics` response in this format.
    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Returns the metrics format that an `Accept` header prefers: Prometheus text or OpenMetrics. The default is
    /// OpenMetrics.
    #[must_use]
    pub fn accepted(accept: &str) -> Self {
        let offer = |range: &str| {
            let (kind, parameters) = range.split_once(';').unwrap_or((range, ""));
            let format = match kind.trim().to_ascii_lowercase().as_str() {
                "application/openmetrics-text" => Self::OpenMetrics,
                // Browsers get the Prometheus format: they display plain text, but would download OpenMetrics as a
                // file.
                "text/plain" | "text/html" | "text/*" => Self::Text,
                _ => return None,
            };
            let quality = parameters.split(';').find_map(|parameter| parameter.trim().strip_prefix("q="));
            let quality: f32 = quality.map_or(Some(1.0), |text| text.trim().parse().ok())?;
            (quality > 0.0).then_some((quality, format))
        };
        // If two media types in the `Accept` header have the same `q` value, the first one wins.
        let best = accept.split(',').filter_map(offer).reduce(|best, next| if next.0 > best.0 { next } else { best });
        best.map(|(_, format)| format).unwrap_or_default()
    }

    /// Converts metrics from OpenMetrics text to the format `self`.
    #[must_use]
    pub fn convert(self, open_metrics: String) -> String {
        match self {
            Self::OpenMetrics => open_metrics,
            Self::Text => to_prometheus_text(&open_metrics),
        }
    }
}

/// Converts OpenMetrics to the Prometheus text format. The Prometheus format includes a counter's `_total` suffix in
/// the `HELP` and `TYPE` lines, and has no `UNIT` and `EOF` lines.
fn to_prometheus_text(open_metrics: &str) -> String {
    let mut page = String::with_capacity(open_metrics.len() + (1 << 10));
    let mut help = "";
    for line in open_metrics.lines() {
        if let Some(line) = line.strip_prefix("# HELP ") {
            // Hold back the `HELP` line, because the suffix of the metric's name depends on the `TYPE` line that
            // follows.
            help = line.split_once(' ').map_or("", |(_, help)| help);
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' ')) {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                _ => ("", kind),
            };
            page.push_str(&format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n"));
        } else if !line.starts_with("# UNIT ") && line != "# EOF" {
            page.push_str(line);
            page.push('\n');
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_header_selects_the_format() {
        let prometheus = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
             application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
        for accept in [prometheus, "", "*/*", "application/json", "application/openmetrics-text, text/plain"] {
            assert_eq!(Format::accepted(accept), Format::OpenMetrics, "{accept}");
        }
        let old = "text/plain;version=0.0.4;q=1,*/*;q=0.1";
        let browser = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
        let telegraf = "application/vnd.google.protobuf;encoding=delimited;q=0.7,text/plain;version=0.0.4;q=0.3";
        for accept in [old, browser, telegraf, "TEXT/PLAIN", "application/openmetrics-text; q=0, text/plain; q=0.1"] {
            assert_eq!(Format::accepted(accept), Format::Text, "{accept}");
        }
    }

    #[test]
    fn the_text_format_names_counters_by_their_samples() {
        let open_metrics = "# HELP mks_reads Gets and views.\n# TYPE mks_reads counter\nmks_reads_total{a=\"# EOF\"} 7\n\
             # HELP mks_lag_seconds How late.\n# TYPE mks_lag_seconds gauge\n# UNIT mks_lag_seconds seconds\nmks_lag_seconds 1\n# EOF\n";
        let expected = "# HELP mks_reads_total Gets and views.\n# TYPE mks_reads_total counter\nmks_reads_total{a=\"# EOF\"} 7\n\
             # HELP mks_lag_seconds How late.\n# TYPE mks_lag_seconds gauge\nmks_lag_seconds 1\n";
        assert_eq!(Format::Text.convert(open_metrics.to_owned()), expected);
        assert_eq!(Format::OpenMetrics.convert(open_metrics.to_owned()), open_metrics);
    }
}
