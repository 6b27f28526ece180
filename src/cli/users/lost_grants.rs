//! Names the grants that a cluster has revoked because a machine returned to an earlier module.

use super::role::described;
use crate::client::Client;
use crate::proto::v1::Role;

/// The roles before a change. Empty unless the user is an administrator, who alone can list them.
#[derive(Default)]
pub struct RolesBefore(Vec<Role>);

impl RolesBefore {
    pub async fn read(client: &Client) -> RolesBefore {
        RolesBefore(client.roles().await.unwrap_or_default())
    }

    /// Returns a line for each grant on these machines that is gone now.
    pub async fn lost_grants(&self, client: &Client, machines: &[&str]) -> Vec<String> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let Ok(after) = client.roles().await else { return Vec::new() };
        let mut lines = Vec::new();
        for role in &self.0 {
            let remaining = after.iter().find(|it| it.name == role.name).map_or(&[][..], |it| &it.grants);
            let lost = role.grants.iter().filter(|grant| !remaining.contains(grant));
            for grant in lost.filter(|grant| machines.contains(&grant.machine.as_str())) {
                lines.push(format!(
                    "the role {:?} has lost `{}`, which it gained after this module had been replaced",
                    role.name,
                    described(grant).join(" ").trim_end()
                ));
            }
        }
        lines
    }
}
