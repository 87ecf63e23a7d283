//! Reads metrics in the text format of Prometheus.

/// The sum over all labels of a metric. None if the page does not have the metric.
pub fn total(page: &str, name: &str) -> Option<u64> {
    let value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        let value = if rest.starts_with('{') { rest.rsplit_once("} ")?.1 } else { rest.strip_prefix(' ')? };
        Some(value.trim().parse::<f64>().ok()? as u64)
    };
    page.lines().filter_map(value).reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_found_by_its_whole_name() {
        let page = "# HELP a_total What a does.\n# TYPE a_total counter\n\
                    a_total{outcome=\"complete\"} 12\na_total{outcome=\"refused\"} 3\n\
                    a_total_more 7\na 1e3\nbroken{x=\"\na_total{outcome=\"odd\"} many\n";
        assert_eq!(
            (total(page, "a_total"), total(page, "a"), total(page, "b")),
            (Some(15), Some(1000), None)
        );
    }
}
