//! Pure. Decides which values stay in force although the settings or the prefix rules no longer have them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::limits::RETAINED_SETTINGS_TIME;
use crate::base::quote::quoted;
use crate::base::time::{Instant, millis};
use crate::base::units::{show_duration, show_size};
use crate::cli::config::Settings;
use crate::cli::config::settings::Source;
use crate::data_dir::retained::{Exemption, RetainedValues};
use crate::node::api::prefix_rules::Rule;

/// Gives each absent setting its retained value, and retains the values of the others. Returns the warnings.
pub(super) fn apply_to_settings(values: &mut RetainedValues, settings: &mut Settings) -> Vec<String> {
    let mut warnings = Vec::new();
    let warning = |name: &str, value: String| {
        format!(
            "{name} is no longer set; it stays {value} until the first start after this node has run for a day, \
             because its default would discard data; set {name} to change it now"
        )
    };
    if let Some(grace_ms) = values.gc_grace_ms
        && settings.source("GC_GRACE") == Source::Default
    {
        settings.gc_grace = Duration::from_millis(grace_ms);
        warnings.push(warning("GC_GRACE", show_duration(settings.gc_grace)));
    }
    if let Some(bytes) = values.request_log_bytes
        && settings.source("REQUEST_LOG_SIZE") == Source::Default
    {
        settings.request_log_bytes = bytes;
        warnings.push(warning("REQUEST_LOG_SIZE", show_size(bytes)));
    }
    let defaults = Settings::defaults();
    values.gc_grace_ms = (settings.gc_grace > defaults.gc_grace).then_some(millis(settings.gc_grace));
    values.request_log_bytes = Some(settings.request_log_bytes).filter(|bytes| *bytes > defaults.request_log_bytes);
    warnings
}

/// Retains the exemptions among `rules`, and adds those that are missing. Returns a warning for each added one.
pub(super) fn apply_to_rules(
    values: &mut RetainedValues,
    rules: &mut BTreeMap<String, Rule>,
    now: Instant,
) -> Vec<String> {
    // A rule that the file has applies at once, whatever it says.
    values.exemptions.retain(|prefix, _| !rules.contains_key(prefix));
    let mut warnings = Vec::new();
    // Shorter prefixes come first, so a nested exemption finds the one around it already added.
    for (prefix, exemption) in &mut values.exemptions {
        exemption.missing_since.get_or_insert(now);
        let outer = outer_rule(rules, prefix);
        // Any other ttl around the prefix has been set on purpose.
        if outer.ttl.map(millis) == Some(exemption.outer_ttl_ms) {
            let ttl = exemption.ttl_ms.map(Duration::from_millis);
            rules.insert(prefix.clone(), Rule { ttl, ..outer });
            warnings.push(format!(
                "the prefix {} has lost its rule; its writes keep ttl={} for a day, and then get ttl={}; a line \
                 for the prefix in PREFIX_RULES_FILE applies at once",
                quoted(prefix.as_bytes()),
                ttl.map_or("none".to_owned(), show_duration),
                show_duration(Duration::from_millis(exemption.outer_ttl_ms)),
            ));
        }
    }
    for (prefix, rule) in rules.iter() {
        if let Some(outer_ttl) = outer_rule(rules, prefix).ttl
            && rule.ttl.is_none_or(|ttl| ttl > outer_ttl)
        {
            let ttl_ms = rule.ttl.map(millis);
            let exemption = Exemption { ttl_ms, outer_ttl_ms: millis(outer_ttl), missing_since: None };
            values.exemptions.entry(prefix.clone()).or_insert(exemption);
        }
    }
    warnings
}

/// Forgets what has been missing for a day. `now` counts from the start of the process. Returns true if an
/// exemption has ended.
pub(super) fn expire(values: &mut RetainedValues, settings: &Settings, now: Instant) -> bool {
    let is_over = |since: Instant| now.since(since) >= RETAINED_SETTINGS_TIME;
    for (name, value) in [("GC_GRACE", &mut values.gc_grace_ms), ("REQUEST_LOG_SIZE", &mut values.request_log_bytes)] {
        if is_over(Instant(0)) && settings.source(name) == Source::Default {
            *value = None;
        }
    }
    let count = values.exemptions.len();
    values.exemptions.retain(|_, exemption| !exemption.missing_since.is_some_and(is_over));
    values.exemptions.len() < count
}

/// Returns the rule that the keys with `prefix` would have without a rule of their own.
fn outer_rule(rules: &BTreeMap<String, Rule>, prefix: &str) -> Rule {
    let outer = rules.iter().rfind(|(other, _)| other.len() < prefix.len() && prefix.starts_with(other.as_str()));
    outer.map(|(_, rule)| *rule).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn start(values: &mut RetainedValues, variables: &[(&str, &str)]) -> (Settings, usize) {
        let mut settings = Settings::defaults();
        settings.apply_environment(variables.iter().map(|(name, value)| (name.into(), value.into()))).unwrap();
        let warnings = apply_to_settings(values, &mut settings);
        (settings, warnings.len())
    }

    #[test]
    fn an_absent_setting_keeps_its_higher_value_for_a_day() {
        let values = &mut RetainedValues::default();
        let (settings, _) = start(values, &[("GC_GRACE", "2000h"), ("REQUEST_LOG_SIZE", "1GB")]);
        expire(values, &settings, Instant(0) + 100 * HOUR);
        for hours in [23, 24] {
            let (settings, warnings) = start(values, &[]);
            assert_eq!((settings.gc_grace, settings.request_log_bytes, warnings), (2000 * HOUR, 1 << 30, 2));
            expire(values, &settings, Instant(0) + hours * HOUR);
        }
        assert_eq!(start(values, &[]), (Settings::defaults(), 0));
    }

    #[test]
    fn a_value_that_is_set_applies_at_once_and_a_lower_one_is_not_retained() {
        let values = &mut RetainedValues::default();
        start(values, &[("GC_GRACE", "2000h")]);
        assert_eq!(start(values, &[("GC_GRACE", "1h")]).0.gc_grace, HOUR);
        assert_eq!(start(values, &[]), (Settings::defaults(), 0));
    }

    /// Loads rules with these ttls in hours, where 0 is none, and returns the ttl of the key `a/b/c/key`.
    fn ttl_with(values: &mut RetainedValues, lines: &[(&str, u32)], hour: u32) -> Option<Duration> {
        let rule = |hours: u32| Rule { ttl: (hours > 0).then_some(hours * HOUR), ..Rule::default() };
        let mut rules = lines.iter().map(|(prefix, hours)| ((*prefix).to_owned(), rule(*hours))).collect();
        let now = Instant(0) + hour * HOUR;
        expire(values, &Settings::defaults(), now);
        apply_to_rules(values, &mut rules, now);
        outer_rule(&rules, "a/b/c/key").ttl
    }

    #[test]
    fn a_lost_exemption_lasts_for_a_day_even_after_an_empty_file() {
        let values = &mut RetainedValues::default();
        assert_eq!(ttl_with(values, &[("a/", 1), ("a/b/", 2), ("a/b/c/", 3)], 0), Some(3 * HOUR));
        assert_eq!(ttl_with(values, &[], 100), None);
        assert_eq!(ttl_with(values, &[("a/", 1)], 123), Some(3 * HOUR));
        assert_eq!(ttl_with(values, &[("a/", 1)], 124), Some(HOUR));
    }

    #[test]
    fn a_ttl_that_is_newly_set_applies_at_once() {
        for lines in [&[("a/", 2)][..], &[("a/", 1), ("a/b/", 2)]] {
            let values = &mut RetainedValues::default();
            assert_eq!(ttl_with(values, &[("a/", 1), ("a/b/", 0)], 0), None);
            assert_eq!(ttl_with(values, &[("a/", 1)], 0), None);
            assert_eq!(ttl_with(values, lines, 0), Some(2 * HOUR));
        }
    }
}
