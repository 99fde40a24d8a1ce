//! Converts the node's own OpenMetrics text to OTLP's metrics, so that both have the same names and labels. Pure.

use narun_core::time::Wall;

use crate::proto::{CUMULATIVE, HistogramDataPoint, KeyValue, Metric, NumberDataPoint, Part, Points, nanos, text};

/// A line with a value.
struct Sample<'a> {
    name: &'a str,
    labels: Vec<KeyValue>,
    value: f64,
}

/// Converts the families that have samples. Counters count since `start`.
pub(super) fn parse(page: &str, start: Wall, now: Wall) -> Vec<Metric> {
    let (start, now) = (nanos(start), nanos(now));
    let family = |family: &str| {
        let mut lines = family.lines();
        let (name, description) = lines.next()?.split_once(' ')?;
        let (_, kind) = lines.next()?.rsplit_once(' ')?;
        let samples: Vec<Sample<'_>> = lines.filter_map(sample).collect();
        samples.first()?;
        let mut metric = Metric { name: name.to_owned(), description: description.to_owned(), ..Metric::default() };
        match kind {
            "gauge" => metric.gauge = Some(Points { data_points: numbers(samples, 0, now), ..Points::default() }),
            "counter" => metric.sum = Some(cumulative(numbers(samples, start, now), true)),
            "histogram" => metric.histogram = Some(cumulative(histograms(samples, start, now), false)),
            _ => return None,
        }
        Some(metric)
    };
    // A label can contain anything but a line break.
    page.strip_prefix("# HELP ").unwrap_or(page).split("\n# HELP ").filter_map(family).collect()
}

fn cumulative<Point: Part>(data_points: Vec<Point>, is_monotonic: bool) -> Points<Point> {
    Points { data_points, aggregation_temporality: CUMULATIVE, is_monotonic }
}

fn numbers(samples: Vec<Sample<'_>>, start_time_unix_nano: u64, time_unix_nano: u64) -> Vec<NumberDataPoint> {
    let point = |Sample { labels, value, .. }| NumberDataPoint {
        start_time_unix_nano,
        time_unix_nano,
        as_double: Some(value),
        attributes: labels,
    };
    samples.into_iter().map(point).collect()
}

/// The samples of one histogram are consecutive. Their buckets are cumulative, and those of OTLP are not.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the values are counts")]
fn histograms(samples: Vec<Sample<'_>>, start_time_unix_nano: u64, time_unix_nano: u64) -> Vec<HistogramDataPoint> {
    let mut points: Vec<HistogramDataPoint> = Vec::new();
    for Sample { name, labels: mut attributes, value } in samples {
        let bound = attributes.extract_if(.., |label| label.key == "le").next();
        if points.last().is_none_or(|point| point.attributes != attributes) {
            points.push(HistogramDataPoint { start_time_unix_nano, time_unix_nano, attributes, ..Default::default() });
        }
        let Some(point) = points.last_mut() else { continue };
        if let Some(bound) = bound {
            let bound = bound.value.string.and_then(|bound| bound.parse::<f64>().ok());
            point.explicit_bounds.extend(bound.filter(|bound| bound.is_finite()));
            point.bucket_counts.push((value as u64).saturating_sub(point.count));
            point.count = point.count.max(value as u64);
        } else if name.ends_with("_sum") {
            point.sum = Some(value);
        }
    }
    points
}

fn sample(line: &str) -> Option<Sample<'_>> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    let (name, mut rest) = series.split_once('{').unwrap_or((series, ""));
    let mut labels = Vec::new();
    while let Some((key, quoted)) = rest.trim_start_matches(',').split_once("=\"") {
        let (mut label, mut chars) = (String::new(), quoted.chars());
        loop {
            label.push(match chars.next()? {
                '"' => break,
                '\\' => chars.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?,
                other => other,
            });
        }
        labels.push(text(key, label));
        rest = chars.as_str();
    }
    Some(Sample { name, labels, value: value.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r##"# HELP narun_problem 1 for each problem.
# TYPE narun_problem gauge
narun_problem{code="host",subject="a \"b\", # HELP c=\"\\\n"} 1.0
# HELP narun_empty Nothing.
# TYPE narun_empty gauge
# HELP narun_sent_bytes Bytes.
# TYPE narun_sent_bytes counter
narun_sent_bytes_total{} 0.0
# HELP narun_delay_seconds Delay.
# TYPE narun_delay_seconds histogram
narun_delay_seconds_sum{schedule="a"} 7.5
narun_delay_seconds_count{schedule="a"} 4
narun_delay_seconds_bucket{le="0.5",schedule="a"} 1
narun_delay_seconds_bucket{le="1.0",schedule="a"} 3
narun_delay_seconds_bucket{le="+Inf",schedule="a"} 4
# EOF
"##;

    #[test]
    fn each_kind_of_metric_keeps_its_meaning() {
        let [problem, sent, delay] = parse(PAGE, Wall(1), Wall(2)).try_into().unwrap();
        let labels = [text("code", "host"), text("subject", "a \"b\", # HELP c=\"\\\n")];
        assert_eq!(problem.gauge.unwrap().data_points[0].attributes, labels);
        let sum = sent.sum.unwrap();
        assert_eq!((sent.name.as_str(), sum.is_monotonic), ("narun_sent_bytes", true));
        assert_eq!((sum.data_points[0].as_double, sum.data_points[0].start_time_unix_nano), (Some(0.0), 1_000_000));
        let [point] = delay.histogram.unwrap().data_points.try_into().unwrap();
        assert_eq!((point.count, point.sum), (4, Some(7.5)));
        assert_eq!((point.explicit_bounds, point.bucket_counts), (vec![0.5, 1.0], vec![1, 2, 1]));
    }
}
