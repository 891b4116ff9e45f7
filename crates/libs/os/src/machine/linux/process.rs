//! The resources of this process, from /proc/self.

use super::cpu;
use super::system::uptime_s;
use crate::clock::unix_time;
use crate::machine::process::{Process, descriptors_max};
use crate::machine::readings::{count_as_f64, read};

/// Returns the resources that this process uses, or `None` if /proc is not mounted.
pub fn process() -> Option<Process> {
    let stat = parse_stat(&read("/proc/self/stat"))?;
    let [cpu_ticks, start_ticks, virtual_bytes, resident_pages] = stat;
    let page_bytes = count_as_f64(rustix::param::page_size());
    let boot_unix_s = unix_time().as_secs().saturating_sub(uptime_s());
    Some(Process {
        resident_bytes: Some(count_as_f64(resident_pages) * page_bytes),
        virtual_bytes: Some(count_as_f64(virtual_bytes)),
        cpu_s: Some(cpu::ticks_as_seconds(cpu_ticks)),
        fds: std::fs::read_dir("/proc/self/fd")
            .ok()
            .map(|open| count_as_f64(open.count())),
        fds_max: descriptors_max().map(count_as_f64),
        start_unix_s: Some(count_as_f64(boot_unix_s) + cpu::ticks_as_seconds(start_ticks)),
    })
}

/// Parses `/proc/self/stat`. Returns the processor time in ticks, the start time in ticks, the
/// virtual memory in bytes, and the resident memory in pages.
fn parse_stat(text: &str) -> Option<[u64; 4]> {
    // The program's name may contain spaces and parentheses, so the fields start after the last
    // `)`.
    let (_, rest) = text.rsplit_once(')')?;
    let words: Vec<&str> = rest.split_whitespace().collect();
    // The field numbers are those of proc(5), in which the first field after the name is number 3.
    let field = |number: usize| words.get(number - 3)?.parse::<u64>().ok();
    let user_ticks = field(14)?;
    let system_ticks = field(15)?;
    let start_ticks = field(22)?;
    let virtual_bytes = field(23)?;
    let resident_pages = field(24)?;
    let cpu_ticks = user_ticks.saturating_add(system_ticks);
    Some([cpu_ticks, start_ticks, virtual_bytes, resident_pages])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_name_with_brackets_and_blanks_hides_nothing() {
        let text = "7 (a) b) S 1 1 1 0 -1 4194560 100 0 0 0 11 22 0 0 20 0 4 0 555 4096 77 18446";
        assert_eq!(parse_stat(text), Some([33, 555, 4096, 77]));
    }

    proptest! {
        #[test]
        fn any_text_is_read(text: String) {
            let _ = parse_stat(&text);
            let _ = parse_stat(&format!("1 (x) S {text}"));
        }
    }
}
