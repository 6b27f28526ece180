//! The events that make a replica start from its snapshot: kills, moves and restores.

use super::drill::Drill;
use crate::system::{WAIT, membership, outages};

/// It may leave an outage behind, in spite of which the machines must go on.
pub type Ordeal = fn(&mut Drill);

pub fn kill_one(drill: &mut Drill) {
    outages::kill(drill.system);
}

pub fn kill_all(drill: &mut Drill) {
    outages::kill_all(drill.system);
}

/// Replaces each node in turn, so that no replica remains that has seen the machines grow.
pub fn move_replicas(drill: &mut Drill) {
    let names = drill.names();
    for node in drill.system.cluster.running() {
        membership::replace(drill.system, node);
        names.iter().for_each(|name| membership::settle_machine(drill.system, name));
        drill.wait_for_commands();
    }
}

/// Backs up each machine, deletes it, and restores it. The commands since the backup are then sent again.
pub fn restore_backup(drill: &mut Drill) {
    for (position, name) in drill.names().iter().enumerate() {
        let location = format!("backups-{name}");
        let before = drill.lists[position].progress();
        drill.insist(&format!("backup {location} --machine {name}"));
        drill.insist(&format!("backup {location} --verify"));
        drill.lists[position].rewind(before);
        drill.system.operator.run_unless(&format!("machine delete {name} --yes"), &["NOT_FOUND"]);
        drill.insist(&format!("restore {location} --machine {name}"));
        membership::settle_machine(drill.system, name);
        let list = &mut drill.lists[position];
        let client = list.client();
        WAIT.until_ok(&format!("the restored {name} answers"), || list.check(&client));
        list.write_until(u64::MAX);
        std::fs::remove_dir_all(drill.system.directory.join(location)).expect("the backup can be removed");
    }
}
