//! The two ends of a replication session, the log start, and compaction.

use crate::invariants::Bad;
use crate::protocol::{end_session, Step};
use crate::state::*;
use crate::switches::Switch::*;

enum Answer {
    Agree,
    Diverge(u8, u8),
    Seed,
}

impl Step<'_> {
    // ---- the follower speaks

    fn fetch_message(&self, i: usize, kind: u8, offset: u8) -> Message {
        let node = &self.s.nodes[i];
        let last_epoch = if offset == 0 { 0 } else { epoch_of(node.log[offset as usize - 1]) };
        Message {
            from: i as u8,
            to: self.leader_of_session(i),
            session: node.session,
            kind,
            epoch: node.session_epoch,
            offset,
            last_epoch,
            node_epoch: node.node_epoch,
            start: node.start,
            announced: if node.old == 1 { ANY } else { node.accepted.max(node.start) },
            claim: node.claim,
            ..Default::default()
        }
    }

    fn leader_of_session(&self, i: usize) -> u8 {
        let node = &self.s.nodes[i];
        let former = || self.s.nodes.iter().position(|other| other.leading == node.session_epoch);
        if node.session_epoch == node.view.epoch {
            node.view.leader
        } else {
            former().map_or(node.view.leader, |leader| leader as u8)
        }
    }

    pub fn open(&mut self, i: usize) -> Option<()> {
        let node = &self.s.nodes[i];
        let leader = node.view.leader;
        let follows = node.up == 1 && node.node_epoch > 0 && node.leading == 0 && leader != NOBODY && leader != i as u8;
        let ready = node.order == 0 && (node.knows_itself() || !self.off(WaitsForView));
        if !follows || !ready || self.s.used.open >= self.rules.bounds.open {
            return None;
        }
        self.s.used.open += 1;
        if self.off(CutToHw) {
            self.truncate(i, self.s.nodes[i].hw, false);
        }
        let node = &mut self.s.nodes[i];
        let after_cut = std::mem::take(&mut node.after_cut);
        end_session(node);
        node.sessions += 1;
        (node.session, node.session_epoch) = (node.sessions, node.view.epoch);
        node.durable = node.end;
        (node.sent, node.sent_start, node.sent_accepted) = (node.durable, node.start, node.start);
        let message = self.fetch_message(i, OPEN, self.s.nodes[i].durable);
        self.send(Message { flag: after_cut, ..message })
    }

    pub fn acknowledge(&mut self, i: usize) -> Option<()> {
        let node = &self.s.nodes[i];
        let offset = if self.off(AcksLogEnd) { node.end } else { node.durable };
        if node.up == 0 || node.session == 0 || node.leading != 0 || node.order != 0 {
            return None;
        }
        let accepted = node.accepted.max(node.start);
        if (offset, node.start, accepted) == (node.sent, node.sent_start, node.sent_accepted) {
            return None;
        }
        let message = self.fetch_message(i, FETCH, offset);
        let node = &mut self.s.nodes[i];
        (node.sent, node.sent_start, node.sent_accepted, node.spoke) = (offset, node.start, accepted, 1);
        if message.to == NOBODY {
            return None;
        }
        self.send(message)
    }

    // ---- the leader hears and answers

    pub fn deliver(&mut self, k: usize) -> Option<()> {
        let len = self.s.net_len as usize;
        if k >= len {
            return None;
        }
        let m = self.s.net[k];
        if self.s.net[..k].iter().any(|o| (o.from, o.to, o.session) == (m.from, m.to, m.session)) {
            return None;
        }
        let to = m.to as usize;
        let node = self.s.nodes[to];
        if node.up == 0 {
            self.take(k);
        } else if m.kind > FETCH {
            self.take(k);
            self.on_leaders_message(to, &m)?;
        } else if m.epoch > node.view.epoch.max(node.leading) && !self.off(AnyLeaderEpoch) {
            return None; // it waits until the view has caught up (rule 3)
        } else if node.leading == 0 && node.view.leader == m.to && node.view.epoch == m.epoch {
            return None; // this node is about to lead
        } else {
            self.take(k);
            if node.leading != 0 && (m.epoch == node.leading || self.off(AnyLeaderEpoch)) {
                self.on_fetch(to, &m)?;
            }
        }
        Some(())
    }

    fn on_fetch(&mut self, l: usize, m: &Message) -> Option<()> {
        let i = m.from as usize;
        let opens = m.kind == OPEN;
        let known = self.s.nodes[l].followers[i].session;
        if opens {
            if m.session <= known && !self.off(LateOpens) {
                return Some(());
            }
            let new = Progress { session: m.session, node_epoch: m.node_epoch, ..Default::default() };
            self.s.nodes[l].followers[i] = new;
        } else if m.session != known && !self.off(LateFetches) {
            return Some(());
        }
        if self.s.nodes[l].followers[i].state == OVER {
            return Some(());
        }
        let writing = self.s.nodes[l].writing;
        if opens && m.offset < writing && !self.lacks(l, OpensWhileWriting) {
            return self.refuse(l, i);
        }
        let answer = self.compare(l, m);
        if matches!(answer, Answer::Agree) || self.off(AckBeforeAgreement) {
            self.count(l, m)?;
        }
        match answer {
            Answer::Agree => Some(()),
            Answer::Diverge(epoch, end) => self.order(l, m, DIVERGE, epoch, end),
            Answer::Seed => self.order(l, m, SEED, 0, self.s.nodes[l].start),
        }
    }

    /// Compare the follower's log with this one (rules 2, 3, 19, 22).
    fn compare(&self, l: usize, m: &Message) -> Answer {
        let node = &self.s.nodes[l];
        if m.flag == 1 || self.off(CutToHw) {
            return Answer::Agree;
        }
        if m.kind == OPEN || self.lacks(l, OrdersWithin) {
            let lacks_tombstones = m.offset < node.claim && m.claim < node.claim;
            let claims_more = m.offset < m.claim && m.claim > node.claim && !self.lacks(l, HigherClaimPasses);
            let is_member = has(node.members(), m.from as usize) || self.lacks(l, StartOfAnybody);
            let starts_late = m.start > node.announced && !is_member;
            if m.offset < node.start || lacks_tombstones || claims_more || starts_late {
                return Answer::Seed;
            }
        } else if m.offset <= node.start {
            return Answer::Agree; // what was sent counts, not what is still here
        }
        if self.off(AnyLastEpoch) {
            return Answer::Agree;
        }
        if m.last_epoch == 0 {
            return if m.offset == node.start { Answer::Agree } else { Answer::Seed };
        }
        match node.lookup(m.last_epoch) {
            (found, end) if found == m.last_epoch && m.offset <= end => Answer::Agree,
            (_, end) if self.off(ExactEpochOnly) => Answer::Diverge(m.last_epoch, end),
            (0, _) => Answer::Seed,
            (found, end) => Answer::Diverge(found, end),
        }
    }

    /// The logs agree, so the offset is an acknowledgement.
    fn count(&mut self, l: usize, m: &Message) -> Option<()> {
        let (of_stream, first) = (self.off(EpochOfStream), self.lacks(l, LeaderDeletesFirst));
        let node = &mut self.s.nodes[l];
        let (end, hw, start) = (node.end, node.hw, node.start);
        let progress = &mut node.followers[m.from as usize];
        let reached = m.offset.min(end);
        progress.next = if progress.state == AGREED { progress.next.max(reached) } else { reached };
        (progress.state, progress.acked, progress.start, progress.accepted) = (AGREED, m.offset, m.start, m.announced);
        if m.kind == OPEN || !of_stream {
            progress.node_epoch = m.node_epoch;
        }
        if first && m.start.min(hw) > start {
            self.move_start(l, m.start.min(hw))?;
        }
        self.recalculate(l);
        Some(())
    }

    fn order(&mut self, l: usize, m: &Message, kind: u8, last_epoch: u8, offset: u8) -> Option<()> {
        let i = m.from as usize;
        let node = &self.s.nodes[l];
        let within = self.lacks(l, OrdersWithin);
        let loses = kind == SEED && has(node.members(), i) && node.hw > node.start;
        if (m.kind != OPEN && !within) || (loses && !self.lacks(l, MembersSeeded)) {
            return self.refuse(l, i);
        }
        let message = Message {
            from: l as u8,
            to: m.from,
            session: m.session,
            kind,
            epoch: node.leading,
            offset,
            last_epoch,
            flag: !within as u8,
            claim: node.claim,
            ..Default::default()
        };
        if !self.off(AckBeforeAgreement) {
            self.s.nodes[l].followers[i].state = if within { OPENED } else { OVER };
        }
        self.send(message)
    }

    /// End a session without an order.
    fn refuse(&mut self, l: usize, i: usize) -> Option<()> {
        if self.off(NeverRefused) {
            return Some(());
        }
        let node = &mut self.s.nodes[l];
        node.followers[i].state = OVER;
        let (session, epoch) = (node.followers[i].session, node.leading);
        self.send(Message { from: l as u8, to: i as u8, session, kind: REFUSE, epoch, ..Default::default() })
    }

    pub fn push(&mut self, l: usize, i: usize) -> Option<()> {
        let node = &self.s.nodes[l];
        let progress = &node.followers[i];
        let agreed = progress.state == AGREED;
        if node.up == 0 || node.leading == 0 || !(agreed || (self.off(HwBeforeAgreement) && progress.session > 0)) {
            return None;
        }
        let passed = self.passed(l);
        let start = if self.off(AnnouncedIsDeleted) { node.announced } else { node.agreed };
        let moved = start > progress.told_start || node.announced > progress.told_announced;
        let news = node.hw > progress.told_hw || moved || passed > progress.told_passed;
        let next = progress.next;
        let sends = agreed && next < node.end;
        if (sends && next < node.start) || !(sends || news) {
            return None;
        }
        let message = Message {
            from: l as u8,
            to: i as u8,
            session: progress.session,
            kind: PUSH,
            epoch: node.leading,
            offset: next,
            entry: if sends { node.log[next as usize] } else { 0 },
            flag: (sends && has(node.gone, next as usize)) as u8,
            hw: node.hw,
            start,
            announced: node.announced,
            claim: passed,
            ..Default::default()
        };
        let node = &mut self.s.nodes[l];
        let progress = &mut node.followers[i];
        progress.next += sends as u8;
        (progress.told_hw, progress.told_passed) = (node.hw, passed);
        (progress.told_start, progress.told_announced) = (start, node.announced);
        node.pushed = node.pushed.max(progress.next);
        self.send(message)
    }

    // ---- the follower hears

    fn on_leaders_message(&mut self, i: usize, m: &Message) -> Option<()> {
        let node = &self.s.nodes[i];
        let late = m.session != node.session || node.session == 0;
        if late && !(self.off(EarlierOrders) && m.epoch == node.view.epoch && node.leading == 0) {
            return Some(());
        }
        match m.kind {
            REFUSE => end_session(&mut self.s.nodes[i]),
            _ if node.order != 0 => {} // what arrives while an order is carried out is dropped
            PUSH => self.on_push(i, m),
            _ => {
                self.on_order(i, m);
                if late {
                    self.carry_out(i);
                }
            }
        }
        Some(())
    }

    fn on_push(&mut self, i: usize, m: &Message) {
        if m.entry != 0 {
            if m.offset != self.s.nodes[i].end || m.offset as usize >= L {
                return end_session(&mut self.s.nodes[i]);
            }
            self.append(i, m.entry, m.flag == 1);
            self.s.nodes[i].spoke = 1;
        }
        let node = &mut self.s.nodes[i];
        node.hw = node.hw.max(m.hw.min(node.end));
        node.passed = m.claim;
        if m.announced > node.accepted.max(node.start) && node.old == 0 {
            (node.accepted, node.spoke) = (m.announced, 1);
        }
        let start = m.start.min(node.hw);
        if start > node.start {
            (node.start, node.durable, node.spoke) = (start, node.end, 1);
        }
    }

    /// The leader asks this replica to drop records.
    fn on_order(&mut self, i: usize, m: &Message) {
        let obeys = self.lacks(i, ObeysAlways);
        let theirs = self.off(CutToTheirEnd);
        let node = &mut self.s.nodes[i];
        if !obeys && (node.spoke == 1 || node.durable != node.end || node.writing > 0) {
            return end_session(node);
        }
        let own_end = node.lookup(m.last_epoch).1;
        let cut = if theirs { m.offset } else { m.offset.min(own_end) };
        node.order = m.kind;
        node.order_to = if m.kind == SEED { m.offset } else { cut.min(node.end).max(node.start) };
        node.order_claim = m.claim;
        if !obeys || m.flag == 1 {
            end_session(node);
        }
    }

    /// The order is carried out, durably.
    pub fn finish_order(&mut self, i: usize) -> Option<()> {
        if self.s.nodes[i].up == 0 || self.s.nodes[i].order == 0 {
            return None;
        }
        if self.s.nodes[i].writing > 0 {
            self.compacted(i);
        }
        self.carry_out(i);
        let once = self.off(CountedAfterOneCut) as u8;
        let node = &mut self.s.nodes[i];
        if node.session == 0 {
            node.after_cut = once;
            return Some(());
        }
        (node.sent, node.sent_start, node.sent_accepted, node.spoke) = (node.durable, node.start, node.start, 1);
        let message = self.fetch_message(i, FETCH, self.s.nodes[i].durable);
        self.send(Message { flag: once, ..message })
    }

    pub fn carry_out(&mut self, i: usize) {
        let (order, to, claim) = (self.s.nodes[i].order, self.s.nodes[i].order_to, self.s.nodes[i].order_claim);
        self.truncate(i, if order == SEED { 0 } else { to }, false);
        let node = &mut self.s.nodes[i];
        if order == SEED {
            // The seed has the epochs and producers of what came before the log start. All of that is committed.
            node.log[..to as usize].copy_from_slice(&self.s.committed[..to as usize]);
            (node.end, node.hw, node.start, node.claim, node.looked) = (to, to, to, claim, 0);
        }
        node.durable = node.end;
        (node.order, node.order_to, node.order_claim) = (0, 0, 0);
    }

    // ---- the high watermark

    fn below_min(&self, l: usize) -> bool {
        let node = &self.s.nodes[l];
        let counted = if self.off(PendingIsEnough) { node.view.isr | node.pending } else { node.view.isr };
        self.copies_for_leader(counted) < 2
    }

    pub fn copies_for_leader(&self, members: u8) -> u32 {
        match self.off(MachineCountsTwice) {
            true => members.count_ones(),
            false => self.rules.copies(members),
        }
    }

    /// The followers that the high watermark waits for (rule 5).
    fn counted(&self, l: usize) -> u8 {
        let node = &self.s.nodes[l];
        let shrinks = node.pending != 0 && node.pending & !node.view.isr == 0;
        let set = match () {
            _ if self.off(PendingNotCounted) => node.view.isr,
            _ if self.off(ShrinkAtOnce) && shrinks => node.pending,
            _ => node.view.isr | node.pending,
        };
        set & !bit(l)
    }

    pub fn recalculate(&mut self, l: usize) {
        self.agree_on_start(l);
        let node = &self.s.nodes[l];
        if node.up == 0 || node.leading == 0 || (self.below_min(l) && !self.off(HwNotFrozen)) {
            return;
        }
        let mut hw = if self.off(CountsLogEnd) || self.off(Interval) { node.end } else { node.durable };
        for i in (0..N).filter(|&i| has(self.counted(l), i)) {
            if node.followers[i].state != AGREED {
                return;
            }
            hw = hw.min(node.followers[i].acked);
        }
        if hw > node.hw {
            self.s.nodes[l].hw = hw;
            self.commit(l, hw);
        }
    }

    fn commit(&mut self, l: usize, hw: u8) {
        for offset in 0..hw as usize {
            let entry = self.s.nodes[l].log[offset];
            if offset < self.s.committed_len as usize {
                if self.s.committed[offset] != entry {
                    self.fail(Bad::TwoValues);
                }
                continue;
            }
            if self.s.committed[..offset].iter().any(|other| value_of(*other) == value_of(entry)) {
                self.fail(Bad::Twice);
            }
            self.s.committed[offset] = entry;
            self.s.committed_len = offset as u8 + 1;
        }
    }

    // ---- the log start (rule 22)

    /// Retention or a trim. `far`: up to the high watermark, else by one record.
    pub fn retain(&mut self, l: usize, far: u8) -> Option<()> {
        let node = &self.s.nodes[l];
        let start = if far == 1 { node.hw } else { node.announced + 1 };
        if node.up == 0 || node.leading == 0 || start > node.hw || start <= node.announced {
            return None;
        }
        if self.s.used.retain >= self.rules.bounds.retain {
            return None;
        }
        self.s.used.retain += 1;
        if node.leading == self.s.acted {
            self.s.decided = self.s.decided.max(start);
        }
        self.s.nodes[l].announced = start;
        if self.lacks(l, LeaderDeletesFirst) {
            return self.move_start(l, start);
        }
        self.recalculate(l);
        Some(())
    }

    /// Take over what was agreed to in a former leadership, and see what everybody who may lead next has accepted.
    fn agree_on_start(&mut self, l: usize) {
        let node = &self.s.nodes[l];
        let asked = if self.lacks(l, ElrNotAsked) { self.counted(l) } else { node.members() & !bit(l) };
        let node = &mut self.s.nodes[l];
        let accepted = |progress: &Progress| if progress.state == AGREED { progress.accepted } else { 0 };
        let theirs = node.followers.iter().filter(|progress| progress.state == AGREED).map(|progress| progress.start);
        node.announced = node.announced.max(theirs.max().unwrap_or(0).min(node.hw));
        let others = (0..N).filter(|&i| has(asked, i)).map(|i| accepted(&node.followers[i])).min();
        node.agreed = node.agreed.max(node.announced.min(others.unwrap_or(ANY)));
    }

    /// The leader's own log starts where all have agreed to.
    pub fn delete(&mut self, l: usize) -> Option<()> {
        let node = &self.s.nodes[l];
        if node.up == 0 || node.leading == 0 || node.agreed <= node.start {
            return None;
        }
        self.move_start(l, node.agreed)
    }

    fn move_start(&mut self, l: usize, start: u8) -> Option<()> {
        let node = &mut self.s.nodes[l];
        node.start = start;
        (node.announced, node.agreed) = (node.announced.max(start), node.agreed.max(start));
        for i in 0..N {
            let Progress { session, state, next, .. } = self.s.nodes[l].followers[i];
            if state == AGREED && next < start {
                if self.lacks(l, OrdersWithin) {
                    let m = Message { from: i as u8, session, kind: FETCH, ..Default::default() };
                    self.order(l, &m, SEED, 0, start)?;
                } else {
                    self.refuse(l, i)?;
                }
            }
        }
        Some(())
    }

    /// The new start is durable wherever the next leader can come from, and this is confirmed to who asked for it.
    pub fn confirm(&mut self, l: usize) -> Option<()> {
        let node = &self.s.nodes[l];
        if node.up == 0 || node.leading == 0 || node.start <= node.trimmed || self.below_min(l) {
            return None;
        }
        for i in (0..N).filter(|&i| has(self.counted(l), i)) {
            if node.followers[i].session == 0 || node.followers[i].start < node.start {
                return None;
            }
        }
        self.s.confirmed = self.s.confirmed.max(node.start);
        self.s.nodes[l].trimmed = node.start;
        Some(())
    }

    // ---- compaction (rule 19)

    /// Every replica has the log up to here, as far as this node knows.
    fn passed(&self, i: usize) -> u8 {
        let node = &self.s.nodes[i];
        if self.rules.bounds.compact == 0 {
            return 0;
        }
        if node.leading == 0 {
            return node.passed;
        }
        let acked = |j: usize| if node.followers[j].state == AGREED { node.followers[j].acked } else { 0 };
        (0..N).filter(|&j| j != i).map(acked).min().unwrap_or(0).min(node.hw)
    }

    /// The tombstone that a compaction could remove, as the offset after it.
    fn removable(&self, i: usize) -> Option<u8> {
        let node = &self.s.nodes[i];
        let tombstone = node.find(TOMBSTONE).filter(|&at| node.holds(at) && at < node.hw.min(node.durable))?;
        Some(tombstone + 1)
    }

    pub fn plan_compaction(&mut self, i: usize) -> Option<()> {
        let below = self.removable(i)?;
        let node = &self.s.nodes[i];
        if node.up == 0 || node.looked > 0 || node.writing > 0 || self.passed(i) < below {
            return None;
        }
        if self.s.used.compact >= self.rules.bounds.compact {
            return None;
        }
        self.s.used.compact += 1;
        self.s.nodes[i].looked = below;
        Some(())
    }

    pub fn write_compaction(&mut self, i: usize) -> Option<()> {
        let below = self.s.nodes[i].looked;
        if self.s.nodes[i].up == 0 || below == 0 {
            return None;
        }
        let holds = self.lacks(i, PromiseReadOnce) || self.passed(i) >= below;
        let fits = self.removable(i) == Some(below);
        let node = &mut self.s.nodes[i];
        (node.looked, node.writing) = (0, if holds && fits { below } else { 0 });
        Some(())
    }

    pub fn compacted(&mut self, i: usize) {
        let node = &mut self.s.nodes[i];
        let below = std::mem::take(&mut node.writing);
        for value in [OLD_VALUE, TOMBSTONE] {
            if let Some(at) = node.find(value).filter(|&at| node.holds(at)) {
                node.gone |= bit(at as usize);
            }
        }
        node.claim = node.claim.max(below);
    }
}
