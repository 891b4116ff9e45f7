//! Processors, from /proc/cpuinfo, and their load, from /proc/stat.

use std::collections::BTreeMap;

use tribune_api::agent::host::HostCpu;

use crate::machine::readings::{Ticks, count_as_f64};

/// Parses `/proc/cpuinfo`. A line `processor` starts a new processor, and the lines after it
/// describe that processor.
pub(super) fn processors(text: &str) -> Vec<HostCpu> {
    let mut found: Vec<HostCpu> = Vec::new();
    for line in text.lines() {
        let Some((name, value)) = line.split_once(':') else {
            continue;
        };
        let name = name.trim();
        let value = value.trim();
        if name == "processor" {
            found.push(HostCpu {
                cpu: value.parse().unwrap_or(0),
                cores: 1,
                ..HostCpu::default()
            });
        }
        if let Some(cpu) = found.last_mut() {
            set_field(cpu, name, value);
        }
    }
    found
}

fn set_field(cpu: &mut HostCpu, name: &str, value: &str) {
    let number = |text: &str| text.parse().unwrap_or(0);
    match name {
        "vendor_id" => value.clone_into(&mut cpu.vendor_id),
        "cpu family" => value.clone_into(&mut cpu.family),
        "model" => value.clone_into(&mut cpu.model),
        "model name" => value.clone_into(&mut cpu.model_name),
        "stepping" => cpu.stepping = number(value),
        "microcode" => value.clone_into(&mut cpu.microcode),
        "cpu MHz" => {
            cpu.mhz = value
                .parse()
                .ok()
                .filter(|mhz: &f64| mhz.is_finite())
                .unwrap_or(0.0)
        }
        "cache size" => cpu.cache_size = number(value.split(' ').next().unwrap_or_default()),
        "physical id" => value.clone_into(&mut cpu.physical_id),
        "core id" => value.clone_into(&mut cpu.core_id),
        "flags" | "Features" => cpu.flags = value.split_whitespace().map(str::to_owned).collect(),
        _ => {}
    }
}

/// Parses the lines of `/proc/stat` for single processors: `cpu0`, `cpu1` and so on.
pub(super) fn ticks(stat: &str) -> BTreeMap<String, Ticks> {
    let mut by_name = BTreeMap::new();
    for (name, ticks) in stat.lines().filter_map(parse_processor_line) {
        by_name.insert(name.to_owned(), ticks);
    }
    by_name
}

fn parse_processor_line(line: &str) -> Option<(&str, Ticks)> {
    let mut words = line.split_whitespace();
    let name = words.next()?;
    // The line `cpu`, without a number, is the sum of all processors.
    if name.strip_prefix("cpu")?.is_empty() {
        return None;
    }

    let numbers: Vec<u64> = words.map(|word| word.parse().unwrap_or(0)).collect();
    let [user, nice, system, idle, iowait, ..] = numbers.as_slice() else {
        return None;
    };
    // The columns after the eighth count the time of virtual guests, which is already included
    // in the user time.
    let total = numbers
        .iter()
        .take(8)
        .fold(0, |sum, number| u64::saturating_add(sum, *number));
    let ticks = Ticks {
        user: user.saturating_add(*nice),
        system: *system,
        idle: *idle,
        iowait: Some(*iowait),
        all: total,
    };
    Some((name, ticks))
}

/// Converts clock ticks to seconds. Linux reports 100 ticks per second to programs on any machine.
pub(super) fn ticks_as_seconds(ticks: u64) -> f64 {
    count_as_f64(ticks) / 100.0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_processor_has_its_own_lines() {
        let found = processors(
            "processor\t: 0\nvendor_id\t: X\ncpu MHz\t\t: 2250.5\ncache size\t: 512 KB\n\
             flags\t\t: fpu vme\n\nprocessor\t: 1\nvendor_id\t: Y\n",
        );
        assert_eq!(found.len(), 2);
        assert_eq!((found[0].mhz, found[0].cache_size), (2250.5, 512));
        assert_eq!(
            (found[0].flags.len(), found[1].vendor_id.as_str()),
            (2, "Y")
        );
    }

    #[test]
    fn the_sum_of_all_processors_is_left_out() {
        let found = ticks("cpu  9 9 9 9 9\ncpu0 20 10 20 130 20 1 2 3 50 50");
        let expected = Ticks {
            user: 30,
            system: 20,
            idle: 130,
            iowait: Some(20),
            all: 206,
        };
        assert_eq!(found, BTreeMap::from([("cpu0".to_owned(), expected)]));
    }

    proptest! {
        #[test]
        fn any_text_is_read(text: String, numbers in prop::collection::vec(any::<u64>(), 0..12)) {
            processors(&text);
            let words: Vec<String> = numbers.iter().map(u64::to_string).collect();
            ticks(&format!("cpu0 {}\n{text}", words.join(" ")));
            ticks(&text);
        }
    }
}
