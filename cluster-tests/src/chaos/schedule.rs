//! The order of faults, derived from a seed. All kinds are shuffled like a deck of cards, and a new deck starts when
//! the previous one is used up, so that all kinds are equally frequent.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use super::fault::{Kind, PlannedFault};

/// Probability that two faults overlap, if both kinds allow it.
const OVERLAP: f64 = 0.25;

/// One step: one fault or two overlapping ones, followed by a fault-free period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// One or two faults.
    pub faults: Vec<PlannedFault>,
    /// Length of the fault-free period after all nodes are ready again, in milliseconds.
    pub calm_ms: u64,
}

impl Step {
    /// Returns when the last fault of this step ends, in milliseconds after the start of the step.
    #[must_use]
    pub fn ends_ms(&self) -> u64 {
        self.faults.iter().map(|fault| fault.after_ms + fault.hold_ms).max().unwrap_or(0)
    }

    /// Returns the names of the faults, for reports.
    #[must_use]
    pub fn name(&self) -> String {
        let names: Vec<_> = self.faults.iter().map(|fault| fault.kind.name()).collect();
        names.join(" + ")
    }
}

/// An endless schedule.
#[derive(Debug)]
pub struct Schedule {
    dice: StdRng,
    kinds: Vec<Kind>,
    deck: Vec<Kind>,
    briefly: bool,
    /// Whether the schedule is still in its first pass through the fault kinds, during which faults do not overlap.
    alone: bool,
}

impl Schedule {
    /// Creates the schedule for this seed and these fault kinds. Faults do not overlap during the first pass through
    /// the kinds. With `briefly`, each fault is as short as its kind allows.
    #[must_use]
    pub fn new(seed: u64, kinds: &[Kind], briefly: bool) -> Self {
        let dice = StdRng::seed_from_u64(seed);
        Self { dice, kinds: kinds.to_vec(), deck: Vec::new(), briefly, alone: true }
    }

    fn draw(&mut self) -> Option<Kind> {
        if self.deck.is_empty() {
            self.deck.clone_from(&self.kinds);
            self.deck.shuffle(&mut self.dice);
        }
        self.deck.pop()
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let kind = self.draw()?;
        let mut faults = vec![PlannedFault::draw(kind, &mut self.dice, self.briefly)];
        let overlap = self.dice.random_bool(OVERLAP);
        let next = self.deck.last().copied().filter(|next| next.overlaps());
        if !self.alone && overlap && kind.overlaps() && next.is_some() {
            self.deck.pop();
            let mut second = PlannedFault::draw(next?, &mut self.dice, self.briefly);
            second.after_ms = self.dice.random_range(0..=faults[0].hold_ms / 2);
            faults.push(second);
        }
        self.alone &= !self.deck.is_empty();
        let calm_ms = self.dice.random_range(100..=if self.briefly { 200 } else { 800 });
        Some(Step { faults, calm_ms })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use super::*;
    use crate::chaos::fault::{Action, Cast, actions};

    #[test]
    fn schedule_is_determined_by_its_seed() {
        let steps = |seed| Schedule::new(seed, &Kind::ALL, false).take(100).collect::<Vec<_>>();
        assert_eq!(steps(7), steps(7));
        assert_ne!(steps(7), steps(8));
    }

    #[test]
    fn each_deck_has_every_kind_once_and_the_first_has_no_overlaps() {
        let first: Vec<_> = Schedule::new(1, &Kind::ALL, true)
            .take(Kind::ALL.len())
            .map(|step| step.faults)
            .collect();
        assert!(first.iter().all(|faults| faults.len() == 1));
        let mut kinds: Vec<_> = first.iter().map(|faults| faults[0].kind).collect();
        kinds.sort_unstable();
        assert_eq!(kinds, Kind::ALL);
        let mut often: BTreeMap<Kind, usize> = BTreeMap::new();
        for step in Schedule::new(2, &Kind::ALL, false).take(1000) {
            for fault in &step.faults {
                *often.entry(fault.kind).or_default() += 1;
            }
        }
        let (least, most) = (often.values().min().unwrap(), often.values().max().unwrap());
        assert!(most - least <= 1, "{often:?}");
    }

    #[test]
    fn faults_are_deterministic_and_act_within_their_duration() {
        let cast = Cast { leader: 1, followers: vec![0, 2] };
        for step in Schedule::new(3, &Kind::ALL, false).take(500) {
            for planned in &step.faults {
                let of = || actions(planned, &cast, &mut StdRng::seed_from_u64(planned.seed));
                let timed = of();
                assert_eq!(timed, of());
                assert!(!timed.is_empty(), "{planned:?}");
                assert!(timed.windows(2).all(|two| two[0].0 <= two[1].0), "{timed:?}");
                assert!(
                    timed.iter().all(|(at, _)| *at <= step.ends_ms()),
                    "{planned:?}: {timed:?}"
                );
                let by_leader = |action: &Action| *action == Action::Kill(1);
                if planned.kind == Kind::KillLeader {
                    assert!(timed.iter().any(|(_, action)| by_leader(action)));
                }
            }
        }
    }
}
