//! The values of `--map-by` and `--bind-to`, in the syntax of Open MPI.

use super::invalid;
use crate::launcher_options::LauncherOptionError;
use crate::request::COUNT_MAX;

const MAP_BY_FORMS: &str = "give slot, core, hwthread, socket, numa, node, or ppr:N: and node, socket, numa or core; \
                            then perhaps :PE=CORES, :OVERSUBSCRIBE or :NOOVERSUBSCRIBE";

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum MapUnit {
    Slot,
    Thread,
    Core,
    Numa,
    Socket,
    #[default]
    Node,
}

/// `--map-by`, and the options that are short for one of its forms.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct MapBy {
    pub unit: Option<MapUnit>,
    /// The ranks that each `per` gets.
    pub ranks_each: Option<u32>,
    pub per: MapUnit,
    /// The cores of a rank (`PE`).
    pub cores: Option<u32>,
    pub forbids_oversubscription: bool,
}

fn parse_count(text: &str) -> Option<u32> {
    text.parse().ok().filter(|count| (1..=COUNT_MAX).contains(count))
}

fn parse_unit(word: &str) -> Option<MapUnit> {
    Some(match word {
        "slot" => MapUnit::Slot,
        "hwthread" => MapUnit::Thread,
        "core" => MapUnit::Core,
        "numa" => MapUnit::Numa,
        "socket" | "package" => MapUnit::Socket,
        "node" => MapUnit::Node,
        _ => return None,
    })
}

impl MapBy {
    pub(crate) fn set_ranks_each(
        &mut self,
        option: &str,
        count: &str,
        per: MapUnit,
    ) -> Result<(), LauncherOptionError> {
        let wrong = |why: &str| invalid(format!("{option} {count}"), why);
        let ranks = parse_count(count)
            .ok_or_else(|| wrong(&format!("give a number of ranks from 1 to {COUNT_MAX}")))?;
        if self.ranks_each.is_some_and(|before| (before, self.per) != (ranks, per)) {
            return Err(wrong(
                "another option gives a node a different number of ranks: leave out one of them",
            ));
        }
        (self.ranks_each, self.per) = (Some(ranks), per);
        Ok(())
    }

    pub(crate) fn parse(&mut self, given: &str) -> Result<(), LauncherOptionError> {
        let wrong = || invalid(format!("--map-by {given}"), MAP_BY_FORMS);
        let text = given.to_ascii_lowercase();
        let mut words = text.split([':', ',']);
        let unit = match words.next().unwrap_or_default() {
            "" if text.starts_with(':') => None,
            "ppr" => {
                let (count, unit) = words.next().zip(words.next().and_then(parse_unit)).ok_or_else(wrong)?;
                if matches!(unit, MapUnit::Slot | MapUnit::Thread) || parse_count(count).is_none() {
                    return Err(wrong());
                }
                self.set_ranks_each("--map-by ppr", count, unit)?;
                Some(unit)
            }
            word => Some(parse_unit(word).ok_or_else(wrong)?),
        };
        if self.unit.is_some() && unit.is_some() && self.unit != unit {
            return Err(invalid(
                format!("--map-by {given}"),
                "another mapping is given before: leave out one of them",
            ));
        }
        self.unit = self.unit.or(unit);
        for word in words {
            match word.split_once('=') {
                Some(("pe", cores)) => self.cores = Some(parse_count(cores).ok_or_else(wrong)?),
                None if word == "oversubscribe" => {}
                None if word == "nooversubscribe" => self.forbids_oversubscription = true,
                _ => return Err(wrong()),
            }
        }
        Ok(())
    }
}

/// Translates a value of `--bind-to` into one of `--bind`, which checks it. Ranks may share cores anyway.
pub(crate) fn translate_bind_to(given: &str) -> String {
    let is_implied = |word: &str| matches!(word, "overload-allowed" | "if-supported");
    let text = given.to_ascii_lowercase();
    let word = text.split_once(':').filter(|(_, rest)| rest.split([':', ',']).all(is_implied)).map(|it| it.0);
    match word.unwrap_or(&text) {
        "package" => "socket".to_owned(),
        word => word.to_owned(),
    }
}
