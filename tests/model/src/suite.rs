//! What `make model` runs: searches that must find nothing, and traces that must find what they found before.

use std::io::Write;
use std::time::Instant;

use crate::options::Options;
use crate::run;
use crate::switches;

/// Searches of the rules as they are. Together they take about two minutes.
const SEARCHES: &[&str] = &[
    "explore emptied=1 filled=1 log=1 values=1 open=1 alter=1 retain=1 messages=3",
    "explore emptied=1 filled=2 log=2 open=1 alter=1 compact=1 messages=3",
    "walk profile=start emptied=1 seconds=20",
    "walk profile=compaction emptied=1 seconds=20",
    "walk profile=full seconds=25",
    "walk profile=members colocated=AB seconds=10",
    "live profile=start emptied=1 seconds=10",
    "live profile=compaction emptied=1 seconds=10 cut=1",
];

/// One line each: a search without a part of the rules, and the steps that it found.
const TRACES: &str = include_str!("../traces.txt");

/// Run everything, print each outcome when it is there, and return the last line, and whether all is as it must be.
pub fn check() -> Result<(String, bool), String> {
    let began = Instant::now();
    let mut failures = 0;
    let mut say = |good: bool, text: String| {
        failures += !good as usize;
        let _ = writeln!(std::io::stdout(), "{} {text}", if good { "ok  " } else { "FAIL" });
    };
    for line in SEARCHES {
        let report = search(line)?;
        match report.violation {
            None => say(true, format!("{line}: {}", report.summary)),
            Some(violation) => say(false, format!("{line}: {}. For its steps: penstock-model {line}", violation.what)),
        }
    }
    for line in TRACES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let removed = line.split(' ').find(|word| word.starts_with("without=") || word.starts_with("old="));
        let removed = removed.ok_or(format!("nothing is removed in: {line}"))?;
        let complete = search(&line.replacen(&format!("{removed} "), "", 1))?;
        match (search(line)?.violation, complete.violation) {
            (_, Some(violation)) => say(false, format!("{removed}, put back: {}", violation.what)),
            (None, _) => say(false, format!("{removed}: the trace does no harm any more: {line}")),
            (Some(violation), None) => {
                say(true, format!("{removed}: after {} steps, {}", violation.trace.len(), violation.what));
            }
        }
    }
    let seconds = began.elapsed().as_secs();
    let text = if failures == 0 { "all as it must be".into() } else { format!("{failures} failures") };
    Ok((format!("{text}, {seconds} s\n"), failures == 0))
}

fn search(line: &str) -> Result<crate::search::Report, String> {
    let (way, rest) = line.split_once(' ').ok_or(format!("no options: {line}"))?;
    run(way, &Options::parse(rest.split(' '))?)
}

/// All switches and what they remove.
pub fn switches() -> String {
    switches::ALL.iter().map(|(_, name, text)| format!("{name:14} {text}\n")).collect()
}
