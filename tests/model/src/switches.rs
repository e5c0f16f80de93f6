//! What can be taken out of the rules. Each switch removes one rule, or a part of it, and is named after its number.

macro_rules! switches {
    ($($id:ident $name:literal $text:literal)*) => {
        #[derive(Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Switch { $($id),* }
        pub const ALL: &[(Switch, &str, &str)] = &[$((Switch::$id, $name, $text)),*];
    };
}

switches! {
    CutToHw "1" "a follower truncates to its own high watermark"
    CountedAfterOneCut "2-once" "after one truncation the logs count as equal"
    CutToTheirEnd "2-theirs" "a follower truncates to the leader's end of the epoch, though its own is lower"
    ExactEpochOnly "2-exact" "the leader answers with the end of exactly the epoch that was asked for"
    AckBeforeAgreement "2-ack" "fetches are acknowledgements before the logs agree"
    HwBeforeAgreement "2-hw" "the high watermark is sent before the logs agree"
    AnyLeaderEpoch "3-leader" "the leader epoch of a fetch is not checked"
    AnyLastEpoch "3-last" "the epoch of the last record is not checked"
    ProgressKept "4" "progress is kept from one leadership to the next"
    OldLeaderServed "4-old" "a follower that knows of the new leader still acknowledges to the old one"
    PendingNotCounted "5-pending" "the high watermark does not wait for the proposed ISR"
    ShrinkAtOnce "5-shrink" "a removal counts before it is applied"
    NoCompareAndSet "5-compare" "a proposal is applied whatever the partition epoch is"
    PendingForgotten "5-forgotten" "a proposal without an answer is forgotten"
    Unfenced "5-unfenced" "a fenced node becomes live with its old node epoch, and refused proposals are sent twice"
    JoinsBeforeStart "6-start" "a follower joins the ISR before it reaches the start of the leader epoch"
    JoinsBelowHw "6-hw" "a follower joins the ISR below the high watermark"
    JoinsPastHw "6-past" "a follower must be past the high watermark to join the ISR"
    NoNodeEpochs "7" "a proposal is applied although the added node has registered again"
    NodeEpochOfView "7-view" "a proposal names the node epoch of the metadata, not of the fetch"
    StreamsStayOpen "7-streams" "a node that registers again keeps its streams"
    HwNotFrozen "8-hw" "the high watermark moves below min_insync_replicas"
    AppendsBelowMin "8-append" "appends are accepted below min_insync_replicas"
    PendingIsEnough "8-pending" "members of a proposed ISR count towards min_insync_replicas"
    MachineCountsTwice "8-machine" "the leader counts both ends of a move within one machine"
    NoElr "9-none" "there is no ELR"
    ElrNeverLeads "9-never" "nobody is elected from the ELR"
    ElrNotEmptied "9-kept" "the ELR keeps its members when the ISR is large enough again"
    ElrEnteredLate "9-late" "only an ISR that was below the minimum before puts those whom it loses into the ELR"
    RestartLosesPlaces "9-restart" "a registration costs the places in ISR and ELR"
    OthersForgotten "9-others" "an election from the ELR forgets the other members"
    LastStays "9-last" "the last member stays in the ISR when it is fenced"
    FencedJoins "9-fenced" "fenced nodes may join the ISR"
    AcksLogEnd "10-follower" "a follower acknowledges what is not durable"
    CountsLogEnd "10-leader" "the leader counts what is not durable in its own log"
    LateFetches "11-leader" "the leader counts fetches of earlier sessions"
    EarlierOrders "11-follower" "a follower obeys orders of earlier sessions"
    LateOpens "11-open" "a late opening replaces the present session"
    EpochOfStream "11-epoch" "the node epoch is that of the stream, not of the fetch"
    EndAlwaysKnown "12" "a new leader names its log end at once"
    LowerEpochsBelieved "12-old" "clients believe answers with a lower leader epoch"
    ProducersKept "13-cut" "truncation keeps the producers' state"
    FollowersForget "13-followers" "followers keep no producers' state"
    DuplicatesAnswered "14" "a duplicate is acknowledged at once"
    AnyGrant "26-grant" "a node leads in an epoch that was granted to an earlier registration"
    NoBump "26-bump" "a registration does not raise the leader epoch"
    NoResignation "26-resign" "a leader whose write fails does not resign"
    OldView "26-view" "a restarted node may act on metadata that is older than what it knew"
    WaitsForView "26-wait" "with 26-view: a restarted node waits until its view has its registration"
    WipedKeepsPlaces "27" "a node that lost its disk keeps its places"
    AgainIsNew "27-again" "a process that registers a second time counts as a new store"
    NoShrink "29" "nobody is removed from the ISR because it lags"
    HwForgotten "hw-forgotten" "a restart forgets the high watermark"
    Interval "interval" "durability interval: an unclean stop counts as a lost disk"
    IntervalAnyCrash "interval-any" "with interval: crashes outside the guarantee too"

    PromiseReadOnce "19-once" "what every replica has passed is read when a compaction begins, not when it writes"
    OpensWhileWriting "19-opens" "the leader accepts openings below the tombstones that are being removed"
    HigherClaimPasses "19-claim" "a log that claims more removed tombstones than the leader's goes on"
    LeaderDeletesFirst "22-first" "the leader moves its log start at once"
    AnnouncedIsDeleted "22-announced" "followers delete what is announced, before all members have accepted it"
    StartOfAnybody "22-anybody" "the leader takes over the log start of every replica"
    ElrNotAsked "22-elr" "the leader moves its log start when the ISR has accepted it, and does not ask the ELR"
    TrimmedNotAsked "22-joins" "a follower joins the ISR without having deleted what was confirmed as deleted"
    OrdersWithin "43-within" "the leader answers any fetch with an order, and the session goes on"
    ObeysAlways "43-obeys" "a follower obeys every order, and goes on in the session"
    MembersSeeded "43-members" "members of ISR and ELR are sent a seed"
    NeverRefused "43-needs" "the leader does not end a session whose follower needs what is gone"
}

/// What a node does that was built before rule 43.
pub const BEFORE_43: Switches = Switches(
    bit(Switch::PromiseReadOnce)
        | bit(Switch::OpensWhileWriting)
        | bit(Switch::HigherClaimPasses)
        | bit(Switch::LeaderDeletesFirst)
        | bit(Switch::StartOfAnybody)
        | bit(Switch::ElrNotAsked)
        | bit(Switch::OrdersWithin)
        | bit(Switch::ObeysAlways)
        | bit(Switch::MembersSeeded),
);

const fn bit(switch: Switch) -> u128 {
    1 << switch as u8
}

#[derive(Clone, Copy, Default)]
pub struct Switches(u128);

impl Switches {
    pub fn on(self, switch: Switch) -> bool {
        self.0 & bit(switch) != 0
    }

    /// Parse a comma-separated list of names.
    pub fn parse(names: &str) -> Result<Switches, String> {
        names.split(',').filter(|name| !name.is_empty()).try_fold(Switches(0), |set, name| {
            let found = ALL.iter().find(|(_, known, _)| *known == name);
            found.map(|(switch, ..)| Switches(set.0 | bit(*switch))).ok_or(format!("there is no switch {name}"))
        })
    }
}
