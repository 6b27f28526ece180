//! The loop of `module dev`: builds the machines that a save affects, configures the node, and runs the
//! checks.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::Ipv4Addr;

use futures_util::future;

use super::sources::{EditKind, Sources};
use super::target::{DevContext, DevTarget, DueWork};
use super::{listed, report};
use crate::access::PartKind;
use crate::cli::application::{Application, FileUse, MachineOverrides};
use crate::cli::deploy::access::configure_locally;
use crate::cli::deploy::bindings::bind_locally;
use crate::cli::output;
use crate::client::Client;

/// An application on its node.
pub struct DevSession<'a> {
    context: DevContext<'a>,
    /// The last valid contents of the file.
    application: Application,
    overrides: MachineOverrides,
    file: Sources,
    targets: Vec<DevTarget>,
    /// The sources of each target.
    sources: Vec<Sources>,
    /// Whether the user has seen how to call a machine.
    has_shown_examples: bool,
}

impl<'a> DevSession<'a> {
    /// Runs until the future is dropped, which ends all child processes. `file` watches the application's
    /// file.
    pub async fn run(
        context: DevContext<'a>,
        application: Application,
        overrides: MachineOverrides,
        file: Sources,
    ) -> anyhow::Result<Infallible> {
        let (targets, sources, has_shown_examples) = (Vec::new(), Vec::new(), false);
        let mut session =
            DevSession { context, application, overrides, file, targets, sources, has_shown_examples };
        session.match_targets()?;
        let first = &session.targets[0].machine;
        first.reporter.ready(&session.context.workspace.data(), first.module().is_some())?;
        loop {
            // A machine may post a webhook at its creation. A failure repeats below, and is reported there.
            drop(session.configure_access(false).await);
            session.build().await?;
            let missing = session.missing_machines();
            if missing.is_empty() {
                let result = session.configure().await;
                report::configured(session.context.global.json, &result)?;
                session.show_examples().await;
            } else {
                report::waiting(session.context.global.json, &missing, &session.application)?;
            }
            session.check_until_save().await?;
        }
    }

    /// Gives each machine of the file a target. Those that the file has not changed stay as they are.
    fn match_targets(&mut self) -> anyhow::Result<()> {
        let mut former = Vec::from_iter(self.targets.drain(..).zip(self.sources.drain(..)));
        for spec in &self.application.machines {
            let (mut target, sources) = match former.iter().position(|(it, _)| it.machine.spec == *spec) {
                Some(position) => former.swap_remove(position),
                None => DevTarget::new(&self.context, spec)?,
            };
            target.machine.reporter.has_siblings = self.application.machines.len() > 1;
            self.targets.push(target);
            self.sources.push(sources);
        }
        for place in &self.application.access.left_out {
            output::notice(format_args!(
                "warning: {place} is left out, because its URL may be that of production. Give it one for \
                 development: url = {{ env = \"VARIABLE\", dev = \"http://127.0.0.1:PORT\" }}"
            ));
        }
        Ok(())
    }

    /// Builds and deploys machines until none is due.
    async fn build(&mut self) -> anyhow::Result<()> {
        while let Some(position) = self.targets.iter().position(|it| matches!(it.due, DueWork::Build(_))) {
            self.targets[position].update(&mut self.sources[position], &self.context.root).await?;
            // Machines share sources. Files that a build only touches must not start the next one.
            for (other, (target, sources)) in self.targets.iter_mut().zip(&mut self.sources).enumerate() {
                if other != position
                    && let Some(edit) = sources.scan()?
                    && edit.kind != EditKind::Touched
                {
                    target.due = DueWork::Build(Some(edit));
                }
            }
        }
        Ok(())
    }

    fn missing_machines(&self) -> Vec<String> {
        let missing = self.targets.iter().filter(|target| target.machine.module().is_none());
        missing.map(|target| target.machine.spec.name.clone()).collect()
    }

    /// Writes the clients of the running machines, and sets the roles that name their functions.
    async fn configure(&mut self) -> anyhow::Result<()> {
        let mut interfaces = Vec::new();
        for DevTarget { machine, .. } in &self.targets {
            let interface = self.context.node.interface(&machine.spec.name).await?;
            for client in
                machine.spec.generate_clients(interface.as_deref())?.iter().filter(|it| !it.is_current)
            {
                client.write()?;
                for file in client.paths().filter_map(|path| path.canonicalize().ok()) {
                    self.sources.iter_mut().for_each(|sources| sources.ignore(&file));
                }
                machine.reporter.generated(&client.directory)?;
            }
            interfaces.push((machine.spec.name.as_str(), interface));
        }
        let access = &self.application.access;
        let interfaces = Vec::from_iter(interfaces.iter().map(|(name, it)| (*name, it.as_deref())));
        access.check_functions(&interfaces)?;
        self.application.bindings.check_commands(&interfaces)?;
        let refusals = self.configure_access(true).await?;
        if let Some(issuers) = self.application.development_issuers() {
            self.context.node.set_development_users(issuers)?;
        }
        anyhow::ensure!(refusals.is_empty(), "{}", refusals.join("\n"));
        Ok(())
    }

    /// Returns the reasons why it has left some roles or destinations as they were.
    async fn configure_access(&self, has_machines: bool) -> anyhow::Result<Vec<String>> {
        let mut address = self.context.addresses.client;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        // Without the user's token, which is for another cluster.
        let (client, access) = (Client::new([address.to_string()])?, &self.application.access);
        let mut others = client.applications().await?;
        others
            .applications
            .retain(|it| !it.names(PartKind::Machine).any(|name| self.application.has_machine(name)));
        listed::withdraw_others(
            &client,
            access,
            &others.applications,
            &self.context.workspace.listed_access(),
        )
        .await?;
        if has_machines {
            bind_locally(&client, &self.application, &others).await?;
        }
        if access.is_empty() {
            return Ok(Vec::new());
        }
        configure_locally(&client, &self.application, &others, has_machines).await
    }

    /// The roles of all issuers.
    fn user_roles(&self) -> Vec<String> {
        let roles = self.application.access.issuers.iter().flat_map(|issuer| issuer.all_roles().cloned());
        BTreeSet::from_iter(roles).into_iter().collect()
    }

    /// Runs the checks that are due, and returns once a source has changed, or the file has a new valid text.
    async fn check_until_save(&mut self) -> anyhow::Result<()> {
        let (roles, workspace) = (self.user_roles(), self.context.workspace);
        loop {
            let targets = &mut self.targets;
            let checks = async {
                for target in targets.iter_mut() {
                    target.report_types().await?;
                }
                for target in targets.iter_mut().filter(|target| matches!(target.due, DueWork::Checks)) {
                    target.check(workspace, &roles).await?;
                }
                anyhow::Ok(())
            };
            // A machine's own folder may have the file, so the file comes first.
            let watched = std::iter::once(&mut self.file).chain(&mut self.sources);
            let edits = future::select_all(watched.map(|sources| Box::pin(sources.next())));
            let (edit, position) = tokio::select! {
                Err(why) = checks => return Err(why),
                (edit, position, _) = edits => (edit?, position),
            };
            if let Some(position) = position.checked_sub(1) {
                self.targets[position].due = DueWork::Build(Some(edit));
                return Ok(());
            }
            self.file.settle().await?;
            match Application::read(
                &self.context.options.directory,
                FileUse::Development,
                &self.overrides,
                None,
            ) {
                Ok(application) => return self.reload(application),
                Err(why) => report::configured(self.context.global.json, &Err(why))?,
            }
        }
    }

    fn reload(&mut self, application: Application) -> anyhow::Result<()> {
        let has_lost_issuers =
            application.access.issuers.is_empty() && !self.application.access.issuers.is_empty();
        if application.origins != self.application.origins || has_lost_issuers {
            output::notice(
                "warning: other origins, and the removal of the last issuer, apply at the next start",
            );
        }
        self.application = application;
        self.match_targets()
    }

    /// Shows how to call the first machine, the first time that all exist.
    async fn show_examples(&mut self) {
        let reporter = &self.targets[0].machine.reporter;
        if !self.has_shown_examples
            && let Ok(interface) = self.context.node.interface(&reporter.machine).await
        {
            reporter.examples(interface.as_deref());
            self.has_shown_examples = true;
        }
    }
}
