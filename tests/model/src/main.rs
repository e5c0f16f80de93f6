//! A checked model of the replication of one partition. See README.md.

mod invariants;
mod options;
mod protocol;
mod replication;
mod search;
mod show;
mod state;
mod suite;
mod switches;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use options::{spell, Options};
use search::Report;

const USAGE: &str = "usage: penstock-model check
       penstock-model explore|walk|live [name=value ...]
       penstock-model switches";

fn run(way: &str, o: &Options) -> Result<Report, String> {
    let time = Duration::from_secs(o.seconds);
    match way {
        "walk" | "live" if !o.trace.is_empty() => Ok(search::again(&o.rules, &o.trace, way == "live", o.cut)),
        "explore" if o.rules.colocated != 0 => Err("explore takes nodes for interchangeable: use walk".into()),
        "explore" => Ok(search::explore(&o.rules, time, o.most)),
        "walk" => Ok(search::wander(&o.rules, time, o.seed, o.steps, o.enough)),
        "live" => Ok(search::settle(&o.rules, time, o.seed, o.steps, o.cut)),
        _ => Err(USAGE.into()),
    }
}

/// Run one search, and return what it found in words, and whether that is nothing.
fn search_for(way: &str, arguments: &[&str]) -> Result<(String, bool), String> {
    let o = Options::parse(arguments.iter().copied())?;
    let report = run(way, &o)?;
    let Some(violation) = &report.violation else {
        let (_, done) = search::replay(&o.rules, &o.trace);
        let steps = if done.is_empty() { String::new() } else { show::trace(&o.rules, &done, o.states) };
        return Ok((format!("no violation: {}\n{steps}", report.summary), true));
    };
    let steps = violation.trace.len();
    let trace: Vec<String> = violation.trace.iter().map(spell).collect();
    let passing = ["seconds=", "seed=", "enough=", "most=", "trace=", "states="];
    let kept = arguments.iter().filter(|argument| !passing.iter().any(|name| argument.starts_with(name)));
    let again = kept.copied().collect::<Vec<_>>().join(" ");
    let way = if way == "live" { way } else { "walk" };
    let text = format!(
        "VIOLATION after {steps} steps ({}): {}\n{}again: {way} {again} trace={}\n",
        report.summary,
        violation.what,
        show::trace(&o.rules, &violation.trace, o.states),
        trace.join(";")
    );
    Ok((text, false))
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments.split_first() {
        Some((&"check", [])) => suite::check(),
        Some((&"switches", [])) => Ok((suite::switches(), true)),
        Some((way, rest)) => search_for(way, rest),
        None => Err(USAGE.into()),
    };
    match result {
        Ok((text, is_good)) => {
            let _ = std::io::stdout().write_all(text.as_bytes()); // nobody may be reading any more
            ExitCode::from(!is_good as u8)
        }
        Err(text) => {
            eprintln!("{text}");
            ExitCode::from(2)
        }
    }
}
