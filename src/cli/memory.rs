//! How much memory the node may take, and where that comes from.

use super::StartError;
use super::settings::Settings;
use super::units::show_size;
use crate::base::budget::Budget;
use crate::rt::linux::Memory;

const SETTING: &str = "MEMORY_LIMIT";

/// The budget of the node, and what people are told of it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Judged {
    pub budget: Budget,
    /// Sizes the caches and memtables. It is smaller than `budget` where `memory.high` asks for that.
    pub stored: Budget,
    /// For the banner.
    pub origin: String,
    pub warning: Option<String>,
}

/// Divides what `MEMORY_LIMIT` says, or else three quarters of what the kernel grants. A setting that is too small is
/// refused; a machine that is too small is not, because the node may never need all of it.
pub(super) fn judge(
    settings: &Settings,
    granted: &Memory,
    cores: usize,
    shards: u16,
) -> Result<Judged, StartError> {
    let least = Budget::least(cores, shards);
    let budget = |limit| Budget {
        limit,
        cores,
        shards,
    };
    if let Some(limit) = settings.memory_limit {
        if limit < least {
            let (limit, least) = (show_size(limit), show_size(least));
            return Err(StartError::new(
                format!(
                    "{SETTING} ({}): {limit} is too little",
                    settings.source(SETTING)
                ),
                format!(
                    "the smallest that works here is {least}; fewer cores and shards need less"
                ),
            ));
        }
        return Ok(Judged {
            budget: budget(limit),
            stored: budget(limit),
            origin: format!("{SETTING}, {}", settings.source(SETTING)),
            warning: None,
        });
    }
    let whose = match &granted.group {
        None => "the machine's".to_owned(),
        Some(path) => path.display().to_string(),
    };
    let limit = granted.bytes / 4 * 3;
    let warning = (limit < least).then(|| {
        format!(
            "{} of memory ({whose}) is little: with so many cores and shards the node may need {}",
            show_mib(granted.bytes),
            show_mib(least)
        )
    });
    Ok(Judged {
        budget: budget(limit.max(least)),
        stored: budget(limit.max(least)),
        origin: format!("3/4 of {whose}"),
        warning,
    })
}

impl Judged {
    /// Shrinks caches and memtables to stay below `memory.high`, unless `MEMORY_LIMIT` is set. Requests keep their
    /// share: above that limit the kernel only slows the process down, which is better than refusing them.
    pub(super) fn below_high(mut self, settings: &Settings, high: Option<Memory>) -> Judged {
        let Some(high) = high.filter(|_| settings.memory_limit.is_none()) else {
            return self;
        };
        let least = Budget::least(self.budget.cores, self.budget.shards);
        let limit = (high.bytes / 4 * 3).max(least);
        if limit < self.budget.limit {
            self.stored.limit = limit;
            let file = high.group.unwrap_or_default();
            let note = format!("; caches and memtables stay below {}", file.display());
            self.origin.push_str(&note);
        }
        self
    }
}

/// The limit as the banner shows it.
pub(super) fn show(judged: &Judged) -> String {
    format!("{} ({})", show_mib(judged.budget.limit), judged.origin)
}

fn show_mib(bytes: u64) -> String {
    format!("{} MB", bytes >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn granted(mib: u64, group: Option<&str>) -> Memory {
        Memory {
            bytes: mib * MIB,
            group: group.map(Into::into),
        }
    }

    #[test]
    fn the_setting_counts_and_else_three_quarters_of_what_there_is() {
        let mut settings = Settings::defaults();
        let judge = |settings: &Settings, granted| judge(settings, &granted, 2, 2);
        let machine = judge(&settings, granted(4096, None)).unwrap();
        assert_eq!(show(&machine), "3072 MB (3/4 of the machine's)");
        let group = judge(&settings, granted(400, Some("/g/memory.max"))).unwrap();
        assert_eq!(show(&group), "300 MB (3/4 of /g/memory.max)");
        assert_eq!(group.warning, None);
        settings.memory_limit = Some(192 * MIB);
        let set = judge(&settings, granted(4096, None)).unwrap();
        assert_eq!(show(&set), "192 MB (MEMORY_LIMIT, default)");
    }

    #[test]
    fn memory_high_shrinks_caches_and_memtables_and_refuses_nothing() {
        let mut settings = Settings::defaults();
        let limits = |settings: &Settings, high| {
            let judged = judge(settings, &granted(4096, None), 2, 2).unwrap();
            let judged = judged.below_high(settings, Some(granted(high, Some("/g/memory.high"))));
            (judged.budget.limit / MIB, judged.stored.limit / MIB)
        };
        assert_eq!(limits(&settings, 400), (3072, 300));
        assert_eq!(limits(&settings, 1), (3072, Budget::least(2, 2) / MIB));
        assert_eq!(limits(&settings, 8000), (3072, 3072));
        settings.memory_limit = Some(1000 * MIB);
        assert_eq!(limits(&settings, 400), (1000, 1000));
    }

    #[test]
    fn too_little_is_refused_only_if_somebody_has_asked_for_it() {
        let mut settings = Settings::defaults();
        let little = judge(&settings, &granted(64, None), 1, 1).unwrap();
        assert_eq!(little.budget.limit, Budget::least(1, 1));
        assert!(little.warning.unwrap().contains("64 MB of memory"));
        settings.memory_limit = Some(16 * MIB);
        let refused = judge(&settings, &granted(4096, None), 1, 1).unwrap_err();
        assert!(refused.error.contains("16 MB"), "{refused:?}");
        assert!(refused.hint.contains("96 MB"), "{refused:?}");
        settings.memory_limit = Some(Budget::least(1, 1));
        assert!(judge(&settings, &granted(4096, None), 1, 1).is_ok());
    }
}
