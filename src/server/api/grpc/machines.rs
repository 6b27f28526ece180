//! The gRPC service `Machines`: creates, lists, maintains and deletes machines.

use tonic::{Request, Response};

use crate::access::Right;
use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, PAGE_MAX, audit, page, refused};
use crate::catalog::REPLICAS_DEFAULT;
use crate::error::Error;
use crate::id::Index;
use crate::machine::settings::Settings;
use crate::messages::{ExternalEffects, RollbackPreview};
use crate::node::UpgradeOptions;
use crate::proto::v1;
use crate::proto::v1::machines_server::Machines;
use crate::tables::compare::Switch;

impl GrpcServices {
    /// Rejects a configuration or an upgrade's argument that is larger than a command may be.
    fn check_size(&self, subject: &str, bytes: usize) -> Result<(), Error> {
        let bytes_max = self.0.limits.command_bytes_max;
        if bytes as u64 <= bytes_max {
            return Ok(());
        }
        Err(Error::TooLarge(format!(
            "the {subject} has {bytes} bytes, the limit is {bytes_max}: send the rest as commands, or raise \
             `limits.command_bytes_max`"
        )))
    }

    async fn upgrade_machine(
        &self,
        request: Request<v1::UpgradeMachineRequest>,
        options: UpgradeOptions,
    ) -> GrpcResult<v1::UpgradeMachineResponse> {
        let caller = Caller::of(request.extensions());
        let v1::UpgradeMachineRequest { name, module, argument, force, keep_ms, guard_ms, guard_crashes } =
            request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        self.check_size("argument", argument.len()).map_err(refused)?;
        let module = self.0.module_digest(&module).await.map_err(refused)?;
        let forced = if force { ", forced" } else { "" };
        let kept = keep_ms.map(|keep_ms| format!(", state kept for {keep_ms} ms")).unwrap_or_default();
        let guarded = if guard_ms > 0 { format!(", guarded for {guard_ms} ms") } else { String::new() };
        audit::note_details(format_args!("the module {module}{forced}{kept}{guarded}"));
        let node = caller.through(&self.0.node);
        if !force {
            node.check_compatible(&name, module).await.map_err(refused)?;
            node.check_upgrade(&name, module).await.map_err(refused)?;
        }
        let hides_rows = caller.check(&self.0.node, Right::Query, &name).is_err();
        let revokes_later_grants = options.expected_module.is_none();
        let options =
            UpgradeOptions { keep_ms, guard_ms, guard_crashes, hides_rows, revokes_later_grants, ..options };
        let upgraded = node.upgrade_with(&name, module, argument, options).await.map_err(refused)?;
        let versions = node.describe_versions(&name, upgraded.index).await;
        let machine = Some(v1::Machine { versions, ..upgraded.machine.into() });
        Ok(Response::new(v1::UpgradeMachineResponse { machine, answer: upgraded.answer }))
    }

    async fn roll_back_machine(
        &self,
        request: Request<v1::RollbackMachineRequest>,
        accepts_data_loss: bool,
    ) -> GrpcResult<v1::RollbackMachineResponse> {
        let caller = Caller::of(request.extensions());
        let v1::RollbackMachineRequest { name, with_state, last_index } = request.into_inner();
        let scope = if with_state { "the code and the state" } else { "the code" };
        audit::note_details(scope);
        caller.check(&self.0.node, Right::Manage, &name)?;
        let node = caller.through(&self.0.node);
        let done = node
            .roll_back_machine(&name, with_state, last_index, accepts_data_loss)
            .await
            .map_err(refused)?;
        let (module, index, lost_commands) = (done.module.to_string(), done.index.0, done.lost_commands);
        let lost = lost_commands.map(|count| format!(", commands lost: {count}")).unwrap_or_default();
        audit::note_details(format_args!("{scope}, to the module {module}{lost}"));
        Ok(Response::new(v1::RollbackMachineResponse { module, index, lost_commands }))
    }
}

#[tonic::async_trait]
impl Machines for GrpcServices {
    async fn create(&self, request: Request<v1::CreateMachineRequest>) -> GrpcResult<v1::Machine> {
        let caller = Caller::of(request.extensions());
        let v1::CreateMachineRequest { name, module, configuration, replicas, settings } =
            request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        let replicas = if replicas == 0 { REPLICAS_DEFAULT } else { replicas };
        self.check_size("configuration", configuration.len()).map_err(refused)?;
        let module = self.0.module_digest(&module).await.map_err(refused)?;
        audit::note_details(format_args!("the module {module}"));
        let settings = settings.map(Into::into);
        let node = caller.through(&self.0.node);
        let machine = node.create_settled(&name, module, configuration, replicas, settings).await;
        Ok(Response::new(machine.map_err(refused)?.into()))
    }

    async fn list(&self, request: Request<v1::ListMachinesRequest>) -> GrpcResult<v1::ListMachinesResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::ListMachinesRequest { limit, after } = request.into_inner();
        node.check_started().map_err(refused)?;
        if after.is_empty() {
            node.catch_up_on_machines(PAGE_MAX + 1).await;
        }
        let machines = node.machine_page(&after, PAGE_MAX + 1, |name| caller.sees(node, name));
        let (machines, more) = page(machines, None, limit, PAGE_MAX, |m| &m.name);
        let machines = machines.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListMachinesResponse { machines, more }))
    }

    async fn get(&self, request: Request<v1::GetMachineRequest>) -> GrpcResult<v1::Machine> {
        let caller = Caller::of(request.extensions());
        let v1::GetMachineRequest { name } = request.into_inner();
        caller.check_seen(&self.0.node, &name)?;
        let machine = self.0.node.find_machine(&name).await.map_err(refused)?;
        let node = &self.0.node;
        let ((outbox, crashes), versions) =
            tokio::join!(node.describe_outbox(&name), node.describe_versions(&name, Index(0)));
        Ok(Response::new(v1::Machine { outbox, crashes, versions, ..machine.into() }))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeMachineRequest>,
    ) -> GrpcResult<v1::DescribeMachineResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::DescribeMachineRequest { name, local, module } = request.into_inner();
        let interface = if module.is_empty() {
            caller.check_known(node, &name)?;
            caller.through(node).count_stranger_read().map_err(refused)?;
            if local { node.interface(&name).await } else { node.confirmed_interface(&name).await }
        } else {
            caller.check(node, Right::Manage, &name)?;
            node.module_interface(crate::api::parse_digest(&module).map_err(refused)?).await
        };
        let interface = interface.map_err(|why| refused(caller.redact(node, &name, why)))?;
        let wit = interface.map(|interface| interface.to_wit()).unwrap_or_default();
        Ok(Response::new(v1::DescribeMachineResponse { wit }))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyMachineRequest>,
    ) -> GrpcResult<v1::VerifyMachineResponse> {
        let caller = Caller::of(request.extensions());
        let v1::VerifyMachineRequest { name } = request.into_inner();
        caller.check_upkeep(&self.0.node, &name)?;
        let verified = self.0.node.verify_machine(&name).await;
        Ok(Response::new(verified.map_err(refused)?.into()))
    }

    async fn replicas(&self, request: Request<v1::ReplicasRequest>) -> GrpcResult<v1::ReplicasResponse> {
        let caller = Caller::of(request.extensions());
        let v1::ReplicasRequest { name } = request.into_inner();
        caller.check_upkeep(&self.0.node, &name)?;
        let replicas = self.0.node.replicas(&name).await.map_err(refused)?;
        let replicas = replicas.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ReplicasResponse { replicas }))
    }

    async fn scrub(&self, request: Request<v1::ScrubMachineRequest>) -> GrpcResult<v1::ScrubMachineResponse> {
        let caller = Caller::of(request.extensions());
        let v1::ScrubMachineRequest { name } = request.into_inner();
        caller.check_upkeep(&self.0.node, &name)?;
        let problems = self.0.node.scrub_machine(&name).await.map_err(refused)?.into_iter().collect();
        Ok(Response::new(v1::ScrubMachineResponse { problems }))
    }

    async fn rewind(
        &self,
        request: Request<v1::RewindMachineRequest>,
    ) -> GrpcResult<v1::RewindMachineResponse> {
        let caller = Caller::of(request.extensions());
        let v1::RewindMachineRequest { name, dry_run } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        audit::note_details(format_args!("dry run: {dry_run}"));
        let effects = caller.through(&self.0.node).rewind_machine(&name, dry_run).await.map_err(refused)?;
        Ok(Response::new(v1::RewindMachineResponse {
            cluster_time_ms: effects.cluster_time_ms,
            ahead_ms: effects.ahead_ms,
            moved_timers: effects.moved_timers,
            kept_timers: effects.kept_timers,
            leases: effects.leases,
        }))
    }

    async fn reseed(
        &self,
        request: Request<v1::ReseedMachineRequest>,
    ) -> GrpcResult<v1::ReseedMachineResponse> {
        let v1::ReseedMachineRequest { name, node } = request.into_inner();
        audit::note_machine(&name);
        audit::note_details(format_args!("on the node {node:?}"));
        let index = self.0.node.reseed_machine(&name, &node).await.map_err(refused)?;
        Ok(Response::new(v1::ReseedMachineResponse { applied_index: index.0 }))
    }

    async fn break_tie(
        &self,
        request: Request<v1::ReseedMachineRequest>,
    ) -> GrpcResult<v1::ReseedMachineResponse> {
        let v1::ReseedMachineRequest { name, node } = request.into_inner();
        audit::note_machine(&name);
        audit::note_details(format_args!("against the node {node:?}"));
        let index = self.0.node.break_tie(&name, &node).await.map_err(refused)?;
        Ok(Response::new(v1::ReseedMachineResponse { applied_index: index.0 }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainMachineRequest>,
    ) -> GrpcResult<v1::ExplainMachineResponse> {
        let v1::ExplainMachineRequest { name, node } = request.into_inner();
        let explanation = self.0.node.explain_machine(&name, &node).await.map_err(refused)?;
        Ok(Response::new(explanation.into()))
    }

    async fn configure(&self, request: Request<v1::ConfigureMachineRequest>) -> GrpcResult<v1::Machine> {
        let caller = Caller::of(request.extensions());
        let v1::ConfigureMachineRequest { name, settings } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        let change: Settings = settings.unwrap_or_default().into();
        audit::note_details(format_args!("{change}"));
        let machine = self.0.node.configure_machine(&name, change).await.map_err(refused)?;
        Ok(Response::new(machine.into()))
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeMachineRequest>,
    ) -> GrpcResult<v1::UpgradeMachineResponse> {
        self.upgrade_machine(request, UpgradeOptions::default()).await
    }

    async fn upgrade_with_data_loss(
        &self,
        request: Request<v1::UpgradeMachineRequest>,
    ) -> GrpcResult<v1::UpgradeMachineResponse> {
        self.upgrade_machine(request, UpgradeOptions { accepts_data_loss: true, ..Default::default() }).await
    }

    async fn upgrade_from(
        &self,
        request: Request<v1::UpgradeFromRequest>,
    ) -> GrpcResult<v1::UpgradeMachineResponse> {
        let name = request.get_ref().upgrade.as_ref().map_or("", |upgrade| upgrade.name.as_str());
        Caller::of(request.extensions()).check(&self.0.node, Right::Manage, name)?;
        let expected = crate::api::parse_digest(&request.get_ref().expected_module).map_err(refused)?;
        let accepts_data_loss = request.get_ref().accept_data_loss;
        let request = request.map(|request| request.upgrade.unwrap_or_default());
        let options =
            UpgradeOptions { accepts_data_loss, expected_module: Some(expected), ..Default::default() };
        self.upgrade_machine(request, options).await
    }

    async fn upgrade_at_once(
        &self,
        request: Request<v1::UpgradeAtOnceRequest>,
    ) -> GrpcResult<v1::UpgradeMachineResponse> {
        let accepts_data_loss = request.get_ref().accept_data_loss;
        let options = UpgradeOptions { accepts_data_loss, is_immediate: true, ..Default::default() };
        self.upgrade_machine(request.map(|request| request.upgrade.unwrap_or_default()), options).await
    }

    async fn describe_index_build(
        &self,
        request: Request<v1::DescribeIndexBuildRequest>,
    ) -> GrpcResult<v1::DescribeIndexBuildResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::DescribeIndexBuildRequest { name, module, check_rows } = request.into_inner();
        caller.check(node, Right::Manage, &name)?;
        let module = self.0.module_digest(&module).await.map_err(refused)?;
        let (before, afterwards, rows) =
            node.describe_index_build(&name, module, check_rows).await.map_err(refused)?;
        Ok(Response::new(v1::DescribeIndexBuildResponse { before, afterwards, rows }))
    }

    async fn compare_tables(
        &self,
        request: Request<v1::CompareTablesRequest>,
    ) -> GrpcResult<v1::CompareTablesResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::CompareTablesRequest { name, module, check_data, rollback } = request.into_inner();
        caller.check(node, Right::Manage, &name)?;
        let module = self.0.module_digest(&module).await.map_err(refused)?;
        let switch = if rollback { Switch::Rollback } else { Switch::Upgrade };
        let compared = node.compare_tables(&name, module, switch, check_data).await.map_err(refused)?;
        let undone = compared.last_change.as_ref().unwrap_or(&compared.change);
        Ok(Response::new(v1::CompareTablesResponse {
            data_losses: compared.losses,
            index_builds: compared.index_builds,
            guard_limits: undone.guard_limits(),
            indexes_differ: compared.is_one_way,
            has_indexes: compared.change.next.has_indexes(),
            first_description: compared.change.is_first_description(),
        }))
    }

    async fn history(
        &self,
        request: Request<v1::MachineHistoryRequest>,
    ) -> GrpcResult<v1::MachineHistoryResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::MachineHistoryRequest { name } = request.into_inner();
        caller.check_seen(node, &name)?;
        let (versions, entries) = node.machine_history(&name).await.map_err(refused)?;
        Ok(Response::new(v1::MachineHistoryResponse { entries, versions: Some(versions) }))
    }

    async fn preview_rollback(
        &self,
        request: Request<v1::PreviewRollbackRequest>,
    ) -> GrpcResult<RollbackPreview> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::PreviewRollbackRequest { name, with_state, limit } = request.into_inner();
        caller.check(node, Right::Manage, &name)?;
        let keys_withheld = with_state && caller.check(node, Right::Query, &name).is_err();
        let keys_max = if keys_withheld { 0 } else { limit };
        let preview = node.preview_rollback(&name, with_state, keys_max).await.map_err(refused)?;
        if let Some(lost) = &preview.lost_keys {
            audit::note_details(format_args!("keys listed: {}", lost.keys.len()));
        }
        Ok(Response::new(RollbackPreview { keys_withheld, ..preview }))
    }

    async fn rollback(
        &self,
        request: Request<v1::RollbackMachineRequest>,
    ) -> GrpcResult<v1::RollbackMachineResponse> {
        self.roll_back_machine(request, false).await
    }

    async fn rollback_with_data_loss(
        &self,
        request: Request<v1::RollbackMachineRequest>,
    ) -> GrpcResult<v1::RollbackMachineResponse> {
        self.roll_back_machine(request, true).await
    }

    async fn confirm(
        &self,
        request: Request<v1::ConfirmUpgradeRequest>,
    ) -> GrpcResult<v1::ConfirmUpgradeResponse> {
        let caller = Caller::of(request.extensions());
        let v1::ConfirmUpgradeRequest { name } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        caller.through(&self.0.node).confirm_upgrade(&name).await.map_err(refused)?;
        Ok(Response::new(v1::ConfirmUpgradeResponse {}))
    }

    async fn seed_random(
        &self,
        request: Request<v1::SeedRandomRequest>,
    ) -> GrpcResult<v1::SeedRandomResponse> {
        let caller = Caller::of(request.extensions());
        let v1::SeedRandomRequest { name } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        let index = caller.through(&self.0.node).seed_random(&name).await.map_err(refused)?;
        Ok(Response::new(v1::SeedRandomResponse { index: index.0 }))
    }

    async fn skip_revisions(
        &self,
        request: Request<v1::SkipRevisionsRequest>,
    ) -> GrpcResult<v1::SkipRevisionsResponse> {
        let caller = Caller::of(request.extensions());
        let v1::SkipRevisionsRequest { name } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        caller.through(&self.0.node).skip_revisions(&name).await.map_err(refused)?;
        Ok(Response::new(v1::SkipRevisionsResponse {}))
    }

    async fn share_instances(
        &self,
        request: Request<v1::ShareInstancesRequest>,
    ) -> GrpcResult<v1::ShareInstancesResponse> {
        let caller = Caller::of(request.extensions());
        let v1::ShareInstancesRequest { name, shared } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        audit::note_details(format_args!("shared: {shared}"));
        let index = caller.through(&self.0.node).share_instances(&name, shared).await.map_err(refused)?;
        Ok(Response::new(v1::ShareInstancesResponse { index: index.0 }))
    }

    async fn describe_rollback(
        &self,
        request: Request<v1::DescribeRollbackRequest>,
    ) -> GrpcResult<ExternalEffects> {
        let caller = Caller::of(request.extensions());
        let v1::DescribeRollbackRequest { name } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        Ok(Response::new(self.0.node.describe_rollback(&name).await.map_err(refused)?))
    }

    async fn preview_delete(
        &self,
        request: Request<v1::PreviewDeleteRequest>,
    ) -> GrpcResult<ExternalEffects> {
        let caller = Caller::of(request.extensions());
        let v1::PreviewDeleteRequest { name } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        let mut effects = self.0.node.preview_deletion(&name).await.map_err(refused)?;
        // A pair shows that its receiver exists. The counts of the outbox have the same messages.
        effects.messages.pairs.retain(|pair| caller.sees(&self.0.node, &pair.receiver));
        Ok(Response::new(effects))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteMachineRequest>,
    ) -> GrpcResult<v1::DeleteMachineResponse> {
        let caller = Caller::of(request.extensions());
        let v1::DeleteMachineRequest { name } = request.into_inner();
        caller.check(&self.0.node, Right::Manage, &name)?;
        self.0.node.delete_machine(&name).await.map_err(refused)?;
        Ok(Response::new(v1::DeleteMachineResponse {}))
    }
}
