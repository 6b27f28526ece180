//! The messages by which nodes find out whether modules can be deleted.

use std::collections::BTreeSet;

use prost::{Enumeration, Message};

use crate::error::Error;
use crate::id::Digest;

/// Asks a node for its part in the deletion of modules.
#[derive(Clone, PartialEq, Message)]
pub struct ModuleSurvey {
    #[prost(enumeration = "SurveyStage", tag = "1")]
    stage: i32,
    #[prost(bytes = "vec", repeated, tag = "2")]
    digests: Vec<Vec<u8>>,
}

/// The stages of a deletion, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum SurveyStage {
    /// Report the modules that replicas need for good reasons, and change nothing.
    Look = 0,
    /// Learn of the marks in the catalog, and report the modules of upgrades that were admitted before.
    Fence = 1,
    /// Make snapshots and truncate logs, so that no replay needs the modules. Report those still needed.
    Settle = 2,
    /// Remove the files of the modules that the catalog no longer has.
    Release = 3,
}

/// The answer to a [`ModuleSurvey`].
#[derive(Clone, PartialEq, Message)]
pub struct ModuleFindings {
    /// One for each module of the survey, in the order of their digests.
    #[prost(message, repeated, tag = "1")]
    pub modules: Vec<ModuleFinding>,
}

/// The state of a module on one node.
#[derive(Clone, PartialEq, Message)]
pub struct ModuleFinding {
    /// Why the node needs the module, if it does.
    #[prost(string, optional, tag = "1")]
    pub need: Option<String>,
    /// The size of its files, with compiled code.
    #[prost(uint64, tag = "2")]
    pub file_bytes: u64,
}

impl ModuleSurvey {
    pub fn new(stage: SurveyStage, modules: &BTreeSet<Digest>) -> ModuleSurvey {
        ModuleSurvey { stage: stage as i32, digests: modules.iter().map(|it| it.0.to_vec()).collect() }
    }

    /// Its stage and its modules.
    pub fn read(&self) -> Result<(SurveyStage, BTreeSet<Digest>), Error> {
        let modules = self.digests.iter().map(|digest| digest[..].try_into().map(Digest).ok()).collect();
        let read = SurveyStage::try_from(self.stage).ok().zip(modules);
        read.ok_or_else(|| Error::Invalid("a survey of modules has an unknown stage or a bad digest".into()))
    }
}
