//! The protocol: `Rules::apply` is its next-state relation. This file has the events of nodes, disks and metadata; the two
//! ends of a session are in `replication.rs`.

use crate::invariants::{self, Bad};
use crate::state::*;
use crate::switches::{Switch, Switch::*, Switches, BEFORE_43};

/// Everything that can happen. Numbers are nodes, but for messages and the producer of `Produce`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    Deliver(usize),
    Produce(usize, u8),
    Flush(usize),
    Fetch(usize),
    Push(usize, usize),
    FinishOrder(usize),
    Open(usize),
    Learn(usize),
    Decide(usize),
    Start(usize),
    Register(usize, u8),
    Shrink(usize, usize),
    Expand(usize, usize),
    Forget(usize),
    Repeat(usize, u8),
    Elect(u8),
    Crash(usize),
    Wipe(usize),
    Fence(usize, u8),
    Unfence(usize),
    FailWrite(usize),
    Drop(usize),
    Retain(usize, u8),
    Delete(usize),
    Confirm(usize),
    Plan(usize),
    Write(usize),
    Compact(usize),
}

/// How often each kind of event may happen, and how long things may get.
#[derive(Clone, Copy)]
pub struct Bounds {
    pub log: u8,
    pub values: u8,
    pub producers: u8,
    pub epochs: u8,
    pub messages: u8,
    pub crash: u8,
    pub wipe: u8,
    pub fence: u8,
    pub open: u8,
    pub fail: u8,
    pub alter: u8,
    pub elect: u8,
    pub register: u8,
    pub retain: u8,
    pub compact: u8,
    /// 1: the controller may replace a healthy leader; 0: only one that has resigned.
    pub any: u8,
    /// 1: disks are lost within the guarantee only; 0: at any time.
    pub guard: u8,
}

pub struct Rules {
    pub without: Switches,
    /// The nodes that were built before rule 43.
    pub old: u8,
    /// The nodes that are the two ends of a move within one machine.
    pub colocated: u8,
    /// How many records are committed at the beginning.
    pub filled: u8,
    /// C has lost its disk at the beginning.
    pub emptied: bool,
    /// Invariants that are not looked at, as bits.
    pub ignored: u32,
    pub bounds: Bounds,
}

/// One step from a state to the next.
pub struct Step<'a> {
    pub s: State,
    pub rules: &'a Rules,
}

impl Rules {
    /// What these members count towards min_insync_replicas.
    pub fn copies(&self, members: u8) -> u32 {
        (members & !self.colocated).count_ones() + (members & self.colocated != 0) as u32
    }

    pub fn initial(&self) -> State {
        initial(self.old, self.filled, self.emptied)
    }

    pub fn sees(&self, bad: Bad) -> bool {
        self.ignored >> bad as u8 & 1 == 0
    }

    /// The state after the action, or None if it cannot happen.
    pub fn apply(&self, state: &State, action: Action) -> Option<State> {
        if cannot_be(state, action) {
            return None;
        }
        let mut step = Step { s: *state, rules: self };
        step.perform(action)?;
        let mut next = step.s;
        normalize(&mut next);
        invariants::check(&mut next, self);
        Some(next)
    }

    pub fn actions(&self) -> Vec<Action> {
        use Action::*;
        let b = &self.bounds;
        let mut all: Vec<Action> = (0..b.messages as usize).map(Deliver).collect();
        for i in 0..N {
            all.extend((0..b.producers).map(|p| Produce(i, p)));
            all.extend([Flush(i), Fetch(i), FinishOrder(i), Open(i), Learn(i), Decide(i), Start(i)]);
            all.extend([Forget(i), Crash(i), Wipe(i), Unfence(i), FailWrite(i), Plan(i), Write(i), Compact(i)]);
            all.extend([Retain(i, 0), Retain(i, 1), Delete(i), Confirm(i)]);
            all.extend((0..4).flat_map(|to| [Register(i, to), Fence(i, to)]));
            all.extend((0..N).filter(|j| *j != i).flat_map(|j| [Push(i, j), Shrink(i, j), Expand(i, j)]));
            all.extend((0..b.producers).flat_map(|p| (1..=b.values).map(move |v| Repeat(i, 4 * p + v))));
        }
        all.extend((0..3).map(Elect));
        all.extend((0..b.messages as usize).map(Drop));
        all
    }
}

/// The most frequent reasons why an action is impossible, before anything is copied.
fn cannot_be(state: &State, action: Action) -> bool {
    match action {
        Action::Deliver(k) | Action::Drop(k) => k >= state.net_len as usize,
        Action::Produce(l, _) | Action::Push(l, _) | Action::Shrink(l, _) | Action::Expand(l, _) => {
            state.nodes[l].leading == 0
        }
        Action::Retain(l, _) | Action::Delete(l) | Action::Confirm(l) => state.nodes[l].leading == 0,
        Action::Flush(i) => state.nodes[i].durable == state.nodes[i].end,
        Action::FinishOrder(i) => state.nodes[i].order == 0,
        Action::Decide(l) => state.proposals[l].valid == 0,
        Action::Fetch(i) => state.nodes[i].session == 0,
        Action::Start(i) => state.nodes[i].up == 1,
        Action::Write(i) => state.nodes[i].looked == 0,
        Action::Compact(i) => state.nodes[i].writing == 0,
        _ => false,
    }
}

/// Count an event against its bound.
fn count(used: &mut u8, bound: u8) -> Option<()> {
    let is_left = *used < bound;
    *used = used.saturating_add(1);
    is_left.then_some(())
}

fn when(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Step<'_> {
    pub fn off(&self, switch: Switch) -> bool {
        self.rules.without.on(switch)
    }

    /// Whether a rule is switched off, or unknown to this node.
    pub fn lacks(&self, node: usize, switch: Switch) -> bool {
        self.off(switch) || (self.s.nodes[node].old == 1 && BEFORE_43.on(switch))
    }

    pub fn fail(&mut self, bad: Bad) {
        if self.s.bad == 0 {
            self.s.bad = bad as u8;
        }
    }

    fn perform(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Deliver(k) => self.deliver(k),
            Action::Drop(k) => self.lose_message(k),
            Action::Produce(i, p) => self.produce(i, p),
            Action::Flush(i) => self.flush(i),
            Action::Fetch(i) => self.acknowledge(i),
            Action::Push(l, i) => self.push(l, i),
            Action::FinishOrder(i) => self.finish_order(i),
            Action::Open(i) => self.open(i),
            Action::Learn(i) => self.learn(i),
            Action::Crash(i) => self.crash(i),
            Action::Wipe(i) => self.wipe(i),
            Action::FailWrite(i) => self.fail_write(i),
            Action::Start(i) => {
                when(self.s.nodes[i].up == 0)?;
                self.s.nodes[i].up = 1;
                Some(())
            }
            Action::Register(i, to) => self.register(i, to),
            Action::Fence(i, to) => self.fence(i, to),
            Action::Unfence(i) => {
                when(self.off(Unfenced) && has(self.s.meta.fenced, i) && self.s.nodes[i].up == 1)?;
                when(self.s.nodes[i].node_epoch == self.s.meta.node_epochs[i])?;
                self.s.meta.fenced &= !bit(i);
                Some(())
            }
            Action::Elect(to) => self.choose(to),
            Action::Shrink(l, i) => self.shrink(l, i),
            Action::Expand(l, i) => self.expand(l, i),
            Action::Decide(l) => self.decide(l),
            Action::Forget(l) => {
                when(self.off(PendingForgotten) && self.s.nodes[l].pending != 0)?;
                (self.s.nodes[l].pending, self.s.nodes[l].pending_at) = (0, 0);
                self.recalculate(l);
                Some(())
            }
            Action::Repeat(i, value) => self.repeat(i, value),
            Action::Retain(l, far) => self.retain(l, far),
            Action::Delete(l) => self.delete(l),
            Action::Confirm(l) => self.confirm(l),
            Action::Plan(i) => self.plan_compaction(i),
            Action::Write(i) => self.write_compaction(i),
            Action::Compact(i) => {
                when(self.s.nodes[i].up == 1 && self.s.nodes[i].writing > 0)?;
                self.compacted(i);
                Some(())
            }
        }
    }

    // ---- producers

    /// The last sequence number of a producer that the log knows (rule 13).
    fn last_sequence(&self, i: usize, producer: u8) -> u8 {
        let node = &self.s.nodes[i];
        let kept = self.off(ProducersKept) || self.off(FollowersForget);
        let knows = |value: u8| if kept { node.producers[value as usize - 1] > 0 } else { node.find(value).is_some() };
        (1..4).filter(|k| knows(4 * producer + k)).max().unwrap_or(0)
    }

    fn produce(&mut self, i: usize, producer: u8) -> Option<()> {
        let (node, bounds) = (&self.s.nodes[i], &self.rules.bounds);
        when(node.up == 1 && node.leading != 0 && node.resigned == 0 && node.end < bounds.log)?;
        when(self.off(AppendsBelowMin) || self.copies_for_leader(node.view.isr) >= 2)?;
        let sequence = self.last_sequence(i, producer) + 1;
        when(sequence <= bounds.values)?;
        let entry = node.leading << 4 | (4 * producer + sequence);
        self.append(i, entry, false);
        self.recalculate(i);
        Some(())
    }

    pub fn append(&mut self, i: usize, entry: u8, gone: bool) {
        let (kept, forgotten) = (self.off(ProducersKept), self.off(FollowersForget));
        let node = &mut self.s.nodes[i];
        node.log[node.end as usize] = entry;
        node.gone |= if gone { bit(node.end as usize) } else { 0 };
        node.end += 1;
        if kept || (forgotten && node.leading != 0) {
            node.producers[value_of(entry) as usize - 1] = node.end;
        }
    }

    /// A producer repeats a batch that was not answered, and the leader says that it has it (rule 14).
    fn repeat(&mut self, i: usize, value: u8) -> Option<()> {
        let (kept, at_once) = (self.off(ProducersKept) || self.off(FollowersForget), self.off(DuplicatesAnswered));
        when(kept || at_once)?;
        let node = &self.s.nodes[i];
        when(node.up == 1 && node.leading != 0 && self.s.answered[value as usize - 1] == 0)?;
        let after =
            if kept { node.producers[value as usize - 1] } else { node.find(value).map_or(0, |offset| offset + 1) };
        when(after > 0 && (after <= node.hw || at_once))?;
        self.s.answered[value as usize - 1] = after;
        Some(())
    }

    // ---- disks

    fn flush(&mut self, i: usize) -> Option<()> {
        let node = &mut self.s.nodes[i];
        when(node.up == 1 && node.durable != node.end)?;
        node.durable = node.end;
        self.recalculate(i);
        Some(())
    }

    pub fn truncate(&mut self, i: usize, to: u8, crashed: bool) {
        let (kept, forgotten) = (self.off(ProducersKept), self.off(FollowersForget));
        let node = &mut self.s.nodes[i];
        if (kept && crashed) || (forgotten && !kept) {
            node.producers.iter_mut().filter(|after| **after > to).for_each(|after| *after = 0);
        }
        for offset in to as usize..L {
            node.log[offset] = 0;
            node.gone &= !bit(offset);
        }
        for bound in [&mut node.end, &mut node.durable, &mut node.hw, &mut node.start] {
            *bound = to.min(*bound);
        }
        node.claim = if crashed { node.claim } else { to.min(node.claim) };
        if node.looked > to {
            node.looked = 0;
        }
    }

    fn crash(&mut self, i: usize) -> Option<()> {
        when(self.s.nodes[i].up == 1)?;
        count(&mut self.s.used.crash, self.rules.bounds.crash)?;
        if self.off(Interval) && !self.off(IntervalAnyCrash) {
            when(self.may_lose(i))?;
        }
        self.truncate(i, self.s.nodes[i].durable, true);
        let (interval, old_view) = (self.off(Interval), self.off(OldView));
        let forgets = self.off(HwForgotten);
        let node = &mut self.s.nodes[i];
        (node.up, node.node_epoch) = (0, 0);
        (node.looked, node.writing, node.order, node.order_to, node.order_claim) = (0, 0, 0, 0, 0);
        end_leadership(node);
        node.followers = Default::default();
        end_session(node);
        node.hw = if forgets { node.start } else { node.hw };
        node.wiped = if interval { 2 } else { node.wiped };
        node.view = if old_view { node.former_view } else { node.view };
        self.forget_messages(|m| m.to as usize == i);
        Some(())
    }

    /// The guarantee: one lost disk at a time, and another member of ISR or ELR.
    fn may_lose(&self, i: usize) -> bool {
        let members = self.s.meta.isr | self.s.meta.elr;
        self.s.nodes.iter().all(|node| node.wiped == 0) && !(has(members, i) && members == bit(i))
    }

    fn wipe(&mut self, i: usize) -> Option<()> {
        when(self.s.nodes[i].up == 0 && self.s.nodes[i].wiped != 1)?;
        count(&mut self.s.used.wipe, self.rules.bounds.wipe)?;
        when(self.rules.bounds.guard == 0 || self.may_lose(i))?;
        self.truncate(i, 0, true);
        let nothing = View { leader: NOBODY, ..Default::default() };
        let node = &mut self.s.nodes[i];
        (node.producers, node.wiped, node.claim) = ([0; VALUES], 1, 0);
        (node.view, node.former_view) = (nothing, nothing);
        Some(())
    }

    fn fail_write(&mut self, i: usize) -> Option<()> {
        when(self.s.nodes[i].up == 1 && self.s.nodes[i].durable != self.s.nodes[i].end)?;
        count(&mut self.s.used.fail, self.rules.bounds.fail)?;
        let durable = self.s.nodes[i].durable;
        self.truncate(i, durable, true);
        let resigns = !self.off(NoResignation);
        let node = &mut self.s.nodes[i];
        if node.leading == 0 {
            end_session(node);
            return Some(());
        }
        node.resigned |= (resigns && node.pushed > durable) as u8;
        node.followers.iter_mut().for_each(|progress| progress.next = durable.min(progress.next));
        Some(())
    }

    // ---- metadata

    fn learn(&mut self, i: usize) -> Option<()> {
        let (meta, kept) = (self.s.meta, self.off(ProgressKept));
        let (stays, old_view) = (self.off(OldLeaderServed), self.off(OldView));
        let node = &mut self.s.nodes[i];
        when(node.up == 1 && node.view.version != meta.version)?;
        node.former_view = if old_view { node.view } else { node.former_view };
        let changed = node.view.epoch != meta.epoch;
        let Metadata { leader, epoch, version, isr, elr, grant, .. } = meta;
        node.view = View { leader, epoch, version, isr, elr, grant };
        if changed {
            node.followers = if kept { node.followers } else { Default::default() };
            end_leadership(node);
            if !stays || leader == i as u8 {
                end_session(node);
            }
            self.finish_writes(i);
        } else if node.pending != 0 && version > node.pending_at {
            (node.pending, node.pending_at) = (0, 0);
        }
        self.begin_to_lead(i);
        self.recalculate(i);
        Some(())
    }

    /// A role begins only when the writes of the former one are done (rule 26).
    fn finish_writes(&mut self, i: usize) {
        if self.s.nodes[i].writing > 0 {
            self.compacted(i);
        }
        if self.s.nodes[i].order != 0 {
            self.carry_out(i);
        }
    }

    fn begin_to_lead(&mut self, i: usize) {
        let any = self.off(AnyGrant);
        let node = &mut self.s.nodes[i];
        let granted = node.node_epoch > 0 && (any || node.view.grant == node.node_epoch);
        if node.up == 0 || node.view.leader != i as u8 || !granted || node.leading == node.view.epoch {
            return;
        }
        end_leadership(node);
        end_session(node);
        node.durable = node.end;
        node.leading = node.view.epoch;
        (node.epoch_start, node.pushed) = (node.end, node.end);
        (node.announced, node.agreed, node.trimmed) = (node.start, node.start, node.start);
        self.s.acted = self.s.acted.max(node.leading);
        self.recalculate(i);
    }

    /// The ELR follows from each change of the ISR (rule 9).
    fn set_isr(&mut self, isr: u8) {
        let rules = self.rules;
        let (none, kept, late) = (self.off(NoElr), self.off(ElrNotEmptied), self.off(ElrEnteredLate));
        let meta = &mut self.s.meta;
        let removed = meta.isr & !isr;
        let enter = if late && rules.copies(meta.isr) >= 2 { 0 } else { removed };
        meta.elr = match rules.copies(isr) {
            _ if none => 0,
            2.. if kept => meta.elr & !isr,
            2.. => 0,
            _ => (meta.elr | enter) & !isr,
        };
        meta.isr = isr;
    }

    /// Elect a node, or nobody if nobody may lead.
    fn elect(&mut self, to: u8) -> Option<()> {
        when(self.s.meta.epoch < self.rules.bounds.epochs + 2)?;
        let live = !self.s.meta.fenced & 7;
        let in_sync = self.s.meta.isr & live;
        // Rule 70: a member of the ELR may also replace a live leader.
        let eligible = if self.off(ElrNeverLeads) { 0 } else { self.s.meta.elr & live };
        if to == NOBODY {
            when(in_sync | eligible == 0)?;
            if self.s.meta.leader != NOBODY {
                let meta = &mut self.s.meta;
                (meta.leader, meta.grant) = (NOBODY, 0);
                (meta.epoch, meta.version) = (meta.epoch + 1, meta.version + 1);
            }
            return Some(());
        }
        let node = to as usize;
        when(has(in_sync | eligible, node))?;
        if !has(in_sync, node) {
            if self.off(OthersForgotten) {
                self.s.meta.isr = bit(node);
                self.s.meta.elr &= !bit(node);
            } else {
                self.set_isr(bit(node));
            }
        }
        let meta = &mut self.s.meta;
        (meta.leader, meta.grant) = (to, meta.node_epochs[node]);
        (meta.epoch, meta.version) = (meta.epoch + 1, meta.version + 1);
        Some(())
    }

    fn choose(&mut self, to: u8) -> Option<()> {
        let meta = &self.s.meta;
        when(meta.epoch < self.rules.bounds.epochs)?;
        if meta.leader != NOBODY {
            let leader = &self.s.nodes[meta.leader as usize];
            when(self.rules.bounds.any == 1 || (leader.resigned == 1 && leader.leading == meta.epoch))?;
            count(&mut self.s.used.elect, self.rules.bounds.elect)?;
        }
        self.elect(to)
    }

    fn register(&mut self, i: usize, to: u8) -> Option<()> {
        let (node, meta) = (&self.s.nodes[i], &self.s.meta);
        let registered = node.node_epoch == meta.node_epochs[i] && node.node_epoch > 0;
        when(node.up == 1 && (!registered || has(meta.fenced, i)) && meta.node_epochs[i] < 15)?;
        let again = node.node_epoch > 0;
        if again {
            count(&mut self.s.used.register, self.rules.bounds.register)?;
        }
        let lost = self.s.nodes[i].wiped == 1 && !self.off(WipedKeepsPlaces);
        let loses =
            lost || (self.off(AgainIsNew) && again) || self.off(RestartLosesPlaces) || (self.off(Interval) && !again);
        self.s.meta.node_epochs[i] += 1;
        self.s.meta.fenced &= !bit(i);
        let stays = self.off(StreamsStayOpen);
        let node = &mut self.s.nodes[i];
        node.node_epoch = self.s.meta.node_epochs[i];
        node.wiped = 0;
        if !stays {
            end_session(node);
        }
        let removed = loses && has(self.s.meta.isr | self.s.meta.elr, i);
        if removed {
            self.set_isr(self.s.meta.isr & !bit(i));
            self.s.meta.elr &= !bit(i);
            self.s.meta.version += 1;
        }
        let must = !self.off(NoBump) || (removed && !has(self.s.meta.isr, i));
        if self.s.meta.leader == i as u8 && must {
            self.elect(to)?;
        } else {
            when(to == NOBODY)?;
        }
        self.s.nodes[i].registered_at = self.s.meta.version;
        self.begin_to_lead(i);
        Some(())
    }

    fn fence(&mut self, i: usize, to: u8) -> Option<()> {
        when(!has(self.s.meta.fenced, i))?;
        count(&mut self.s.used.fence, self.rules.bounds.fence)?;
        self.s.meta.fenced |= bit(i);
        if has(self.s.meta.isr, i) && !(self.off(LastStays) && self.s.meta.isr == bit(i)) {
            self.set_isr(self.s.meta.isr & !bit(i));
            self.s.meta.version += 1;
        }
        if self.s.meta.leader == i as u8 {
            self.elect(to)
        } else {
            when(to == NOBODY)
        }
    }

    // ---- changes of the ISR

    fn propose(&mut self, l: usize, isr: u8, node_epochs: [u8; N]) -> Option<()> {
        let node = &self.s.nodes[l];
        when(node.pending == 0 && self.s.proposals[l].valid == 0)?;
        count(&mut self.s.used.alter, self.rules.bounds.alter)?;
        let (epoch, version) = (node.leading, node.view.version);
        self.s.proposals[l] = Proposal { valid: 1, epoch, version, isr, node_epochs };
        (self.s.nodes[l].pending, self.s.nodes[l].pending_at) = (isr, version);
        self.recalculate(l);
        Some(())
    }

    fn shrink(&mut self, l: usize, i: usize) -> Option<()> {
        let node = &self.s.nodes[l];
        when(node.up == 1 && node.leading != 0 && has(node.view.isr, i) && !self.off(NoShrink))?;
        self.propose(l, node.view.isr & !bit(i), [0; N])
    }

    fn expand(&mut self, l: usize, i: usize) -> Option<()> {
        let node = &self.s.nodes[l];
        let progress = &node.followers[i];
        when(node.up == 1 && node.leading != 0 && !has(node.view.isr, i) && progress.state == AGREED)?;
        when(progress.acked >= node.epoch_start || self.off(JoinsBeforeStart))?;
        when(progress.acked >= node.hw || self.off(JoinsBelowHw))?;
        when(progress.acked > node.hw || !self.off(JoinsPastHw))?;
        when(progress.start >= node.trimmed || self.off(TrimmedNotAsked))?;
        let mut epochs = [0; N];
        epochs[i] = if self.off(NodeEpochOfView) { self.s.meta.node_epochs[i] } else { progress.node_epoch };
        self.propose(l, node.view.isr | bit(i), epochs)
    }

    /// The controller applies or refuses a proposal, whenever it arrives.
    fn decide(&mut self, l: usize) -> Option<()> {
        let proposal = std::mem::take(&mut self.s.proposals[l]);
        when(proposal.valid == 1)?;
        let meta = &self.s.meta;
        let mut fits = meta.leader == l as u8 && meta.epoch == proposal.epoch;
        fits &= self.off(NoCompareAndSet) || meta.version == proposal.version;
        let mut only_fenced = false;
        for i in (0..N).filter(|&i| proposal.node_epochs[i] > 0 && !self.off(NoNodeEpochs)) {
            let same = meta.node_epochs[i] == proposal.node_epochs[i];
            if !same || (has(meta.fenced, i) && !self.off(FencedJoins)) {
                only_fenced = fits && same;
                fits = false;
            }
        }
        let node = &mut self.s.nodes[l];
        if fits {
            self.set_isr(proposal.isr);
            self.s.meta.version += 1;
        } else if node.leading == proposal.epoch && node.pending_at == proposal.version {
            (node.pending, node.pending_at) = (0, 0);
            self.recalculate(l);
        }
        if only_fenced && self.off(Unfenced) {
            self.s.proposals[l] = proposal;
        }
        Some(())
    }

    // ---- the network

    pub fn send(&mut self, message: Message) -> Option<()> {
        when(self.s.net_len < self.rules.bounds.messages)?;
        self.s.net[self.s.net_len as usize] = message;
        self.s.net_len += 1;
        Some(())
    }

    pub fn take(&mut self, k: usize) -> Message {
        let message = self.s.net[k];
        let len = self.s.net_len as usize;
        self.s.net.copy_within(k + 1..len, k);
        self.s.net[len - 1] = Message::default();
        self.s.net_len -= 1;
        message
    }

    pub fn forget_messages(&mut self, lost: impl Fn(&Message) -> bool) {
        for k in (0..self.s.net_len as usize).rev() {
            if lost(&self.s.net[k]) {
                self.take(k);
            }
        }
    }

    /// Messages get lost only with their session.
    fn lose_message(&mut self, k: usize) -> Option<()> {
        when(k < self.s.net_len as usize)?;
        let m = self.s.net[k];
        let follower = if m.kind <= FETCH { m.from } else { m.to } as usize;
        when(self.s.nodes[follower].session != m.session)?;
        self.take(k);
        Some(())
    }
}

pub fn end_leadership(node: &mut Node) {
    (node.leading, node.epoch_start, node.resigned, node.pushed) = (0, 0, 0, 0);
    (node.pending, node.pending_at, node.announced, node.agreed, node.trimmed) = (0, 0, 0, 0, 0);
}

pub fn end_session(node: &mut Node) {
    (node.session, node.session_epoch, node.spoke, node.passed, node.accepted) = (0, 0, 0, 0, 0);
    (node.sent, node.sent_start, node.sent_accepted) = (0, 0, 0);
}
