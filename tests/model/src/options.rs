//! The command line: `name=value` options for the rules, the bounds and the search.

use crate::invariants::Bad;
use crate::protocol::{Action, Bounds, Rules};
use crate::state::{bit, N};
use crate::switches::Switches;

/// Bounds for random walks, by what they look at.
const PROFILES: &[(&str, &str)] = &[
    (
        "full",
        "log=4 values=3 producers=2 epochs=6 crash=5 wipe=2 fence=4 open=20 fail=2 alter=8 elect=4 register=3 \
         retain=2 compact=2 messages=5 steps=150",
    ),
    (
        "members",
        "log=2 values=2 epochs=4 crash=2 wipe=1 fence=2 open=8 fail=1 alter=4 elect=2 register=1 messages=4 steps=100",
    ),
    ("elections", "log=3 values=2 producers=2 epochs=6 open=20 elect=5 messages=4 steps=100"),
    ("failures", "log=2 values=1 producers=2 epochs=3 crash=1 open=8 fail=2 alter=2 elect=2 messages=4 steps=70"),
    (
        "start",
        "filled=2 log=4 values=3 epochs=4 crash=2 wipe=1 fence=2 open=8 alter=4 elect=2 register=1 retain=2 \
         messages=6 steps=120",
    ),
    (
        "compaction",
        "filled=2 log=4 values=3 epochs=5 crash=2 wipe=1 fence=2 open=8 alter=4 elect=2 register=1 compact=2 \
         messages=6 steps=120",
    ),
];

/// Invariants that a search may ignore, to see what else happens.
const IGNORABLE: &[(&str, Bad)] =
    &[("claim", Bad::FalseClaim), ("key", Bad::DeletedKeyReturns), ("decided", Bad::NobodyDecided)];

pub struct Options {
    pub rules: Rules,
    pub seconds: u64,
    pub seed: u64,
    pub steps: usize,
    pub enough: usize,
    pub most: usize,
    pub cut: bool,
    pub states: bool,
    pub trace: Vec<Action>,
}

impl Options {
    pub fn parse<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Result<Options, String> {
        let bounds =
            Bounds { log: 2, values: 2, producers: 1, epochs: 3, messages: 3, open: 3, any: 1, guard: 1, ..NONE };
        let without = Switches::default();
        let rules = Rules { without, old: 0, colocated: 0, filled: 0, emptied: false, ignored: 0, bounds };
        let mut options = Options {
            rules,
            seconds: 60,
            seed: 1,
            steps: 100,
            enough: 30,
            most: 40_000_000,
            cut: false,
            states: false,
            trace: vec![],
        };
        arguments.into_iter().try_for_each(|argument| options.set(argument))?;
        Ok(options)
    }

    fn set(&mut self, argument: &str) -> Result<(), String> {
        let (name, value) = argument.split_once('=').ok_or(format!("not name=value: {argument}"))?;
        let number = || value.parse::<u64>().map_err(|error| format!("{argument}: {error}"));
        match name {
            "profile" => {
                let found = PROFILES.iter().find(|(known, _)| *known == value);
                let (_, text) = found.ok_or(format!("there is no profile {value}"))?;
                text.split_whitespace().try_for_each(|argument| self.set(argument))?;
            }
            "without" => self.rules.without = Switches::parse(value)?,
            "old" => self.rules.old = nodes(value),
            "colocated" => self.rules.colocated = nodes(value),
            "ignore" => self.rules.ignored = ignored(value)?,
            "trace" => self.trace = self.trace_of(value)?,
            "filled" => self.rules.filled = number()? as u8,
            "emptied" => self.rules.emptied = number()? == 1,
            "seconds" => self.seconds = number()?,
            "seed" => self.seed = number()?,
            "steps" => self.steps = number()? as usize,
            "enough" => self.enough = number()? as usize,
            "most" => self.most = number()? as usize,
            "cut" => self.cut = number()? == 1,
            "states" => self.states = number()? == 1,
            _ => {
                let bound = bound(&mut self.rules.bounds, name).ok_or(format!("there is no option {name}"))?;
                *bound = number()? as u8;
            }
        }
        Ok(())
    }

    fn trace_of(&self, value: &str) -> Result<Vec<Action>, String> {
        let known = self.rules.actions();
        let find = |name: &str| known.iter().find(|action| spell(action) == name).copied();
        value.split(';').map(|name| find(name).ok_or(format!("there is no action {name}"))).collect()
    }
}

/// An action as it is written in a trace.
pub fn spell(action: &Action) -> String {
    format!("{action:?}").replace(' ', "")
}

fn nodes(names: &str) -> u8 {
    (0..N).filter(|&i| names.contains(["A", "B", "C"][i])).map(bit).sum()
}

fn ignored(names: &str) -> Result<u32, String> {
    names.split(',').try_fold(0, |set, name| {
        let found = IGNORABLE.iter().find(|(known, _)| *known == name);
        found.map(|(_, bad)| set | 1 << *bad as u8).ok_or(format!("{name} cannot be ignored"))
    })
}

const NONE: Bounds = Bounds {
    log: 0,
    values: 0,
    producers: 0,
    epochs: 0,
    messages: 0,
    crash: 0,
    wipe: 0,
    fence: 0,
    open: 0,
    fail: 0,
    alter: 0,
    elect: 0,
    register: 0,
    retain: 0,
    compact: 0,
    any: 0,
    guard: 0,
};

fn bound<'a>(bounds: &'a mut Bounds, name: &str) -> Option<&'a mut u8> {
    Some(match name {
        "log" => &mut bounds.log,
        "values" => &mut bounds.values,
        "producers" => &mut bounds.producers,
        "epochs" => &mut bounds.epochs,
        "messages" => &mut bounds.messages,
        "crash" => &mut bounds.crash,
        "wipe" => &mut bounds.wipe,
        "fence" => &mut bounds.fence,
        "open" => &mut bounds.open,
        "fail" => &mut bounds.fail,
        "alter" => &mut bounds.alter,
        "elect" => &mut bounds.elect,
        "register" => &mut bounds.register,
        "retain" => &mut bounds.retain,
        "compact" => &mut bounds.compact,
        "any" => &mut bounds.any,
        "guard" => &mut bounds.guard,
        _ => return None,
    })
}
