//! The public API over gRPC: one line a call; the work is in `service`.

use std::pin::Pin;

use api::{client::LEADER_KEY, error::ApiError, proto, proto::trefoil_server::Trefoil};
use model::{Command, State};
use prost::Message;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::{
    Flow, Service, balancer, bill, disk, floating, image, invoice, network, nic, node, operator, parameter, security,
    snapshot, user, vm,
};
use crate::{access::Caller, call::Call, view};

type Answer<T> = Result<Response<T>, Status>;
type Parts<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Service {
    /// Adds the leader's address to the reply, so that the client sends its next write there.
    fn answer<T>(&self, result: Result<T, ApiError>) -> Answer<T> {
        let mut response = result.map(Response::new).map_err(|error| {
            if error.code == "internal" {
                tracing::error!(%error, "a call failed for a reason of our own");
            }
            Status::from(error)
        })?;
        if let Some(leader) = self.core.leader_elsewhere() {
            response.metadata_mut().insert(LEADER_KEY, leader);
        }
        Ok(response)
    }

    /// Runs a change whose reply is the machine.
    async fn change_vm<B, F>(&self, method: &str, request: Request<B>, command: F) -> Answer<proto::Vm>
    where
        B: Message,
        F: Fn(&State, &Caller, &B) -> Result<Command, ApiError>,
    {
        let view = |state: &State, vm: &model::Vm| self.core.hear(|ears| view::vm(state, ears, vm));
        self.answer(self.changed(method, Call::of(request)?, command, view).await)
    }

    /// Runs a change whose reply is only that it was done.
    async fn do_change<B, F>(&self, method: &str, request: Request<B>, command: F) -> Answer<proto::Done>
    where
        B: Message,
        F: Fn(&State, &Caller, &B) -> Result<Command, ApiError>,
    {
        self.answer(self.change(method, &Call::of(request)?, command).await.map(|_| proto::Done {}))
    }
}

#[tonic::async_trait]
impl Trefoil for Service {
    type StreamVmsStream = Parts<proto::ListVmsReply>;
    type FollowConsoleStream = Parts<proto::ConsoleOutput>;
    type ExportImageStream = Parts<proto::Chunk>;
    type BackUpQuorumStream = Parts<proto::Chunk>;
    type OpenScreenStream = Parts<proto::Chunk>;
    type WatchStream = Parts<proto::WatchReply>;

    async fn create_vm(&self, request: Request<proto::CreateVmRequest>) -> Answer<proto::Vm> {
        self.answer(self.vm_create(Call::of(request)?).await)
    }
    async fn create_vms(&self, request: Request<proto::CreateVmsRequest>) -> Answer<proto::ListVmsReply> {
        self.answer(self.vms_create(Call::of(request)?).await)
    }
    async fn get_vm(&self, request: Request<proto::GetVmRequest>) -> Answer<proto::Vm> {
        self.answer(self.vm_get(Call::of(request)?).await)
    }
    async fn list_vms(&self, request: Request<proto::ListVmsRequest>) -> Answer<proto::ListVmsReply> {
        self.answer(self.vm_list(Call::of(request)?).await)
    }
    async fn explain_vm(&self, request: Request<proto::GetVmRequest>) -> Answer<proto::ExplainVmReply> {
        self.answer(self.vm_explain(Call::of(request)?).await)
    }
    async fn stream_vms(&self, request: Request<proto::ListVmsRequest>) -> Answer<Self::StreamVmsStream> {
        self.answer(self.vm_stream(Call::of(request)?).await.map(parts))
    }
    async fn set_vm_power(&self, request: Request<proto::SetVmPowerRequest>) -> Answer<proto::Vm> {
        self.change_vm("SetVmPower", request, vm::power).await
    }
    async fn reboot_vm(&self, request: Request<proto::RebootVmRequest>) -> Answer<proto::Vm> {
        self.change_vm("RebootVm", request, vm::reboot).await
    }
    async fn set_vm(&self, request: Request<proto::SetVmRequest>) -> Answer<proto::Vm> {
        self.change_vm("SetVm", request, vm::set).await
    }
    async fn resize_vm(&self, request: Request<proto::ResizeVmRequest>) -> Answer<proto::Vm> {
        self.change_vm("ResizeVm", request, vm::resize).await
    }
    async fn back_up_vm(&self, request: Request<proto::BackUpVmRequest>) -> Answer<proto::Vm> {
        self.change_vm("BackUpVm", request, vm::back_up).await
    }
    async fn copy_vm_disk(&self, request: Request<proto::CopyVmDiskRequest>) -> Answer<proto::Vm> {
        self.change_vm("CopyVmDisk", request, snapshot::copy).await
    }
    async fn revert_vm(&self, request: Request<proto::RevertVmRequest>) -> Answer<proto::Vm> {
        self.change_vm("RevertVm", request, snapshot::revert).await
    }
    async fn add_vm_nic(&self, request: Request<proto::AddVmNicRequest>) -> Answer<proto::Vm> {
        self.change_vm("AddVmNic", request, nic::add).await
    }
    async fn remove_vm_nic(&self, request: Request<proto::RemoveVmNicRequest>) -> Answer<proto::Vm> {
        self.change_vm("RemoveVmNic", request, nic::remove).await
    }
    async fn add_vm_disk(&self, request: Request<proto::VmDiskRequest>) -> Answer<proto::Vm> {
        self.change_vm("AddVmDisk", request, disk::add).await
    }
    async fn grow_vm_disk(&self, request: Request<proto::VmDiskRequest>) -> Answer<proto::Vm> {
        self.change_vm("GrowVmDisk", request, disk::grow).await
    }
    async fn remove_vm_disk(&self, request: Request<proto::RemoveVmDiskRequest>) -> Answer<proto::Vm> {
        self.change_vm("RemoveVmDisk", request, disk::remove).await
    }
    async fn set_vm_cloud_init(&self, request: Request<proto::SetVmCloudInitRequest>) -> Answer<proto::Vm> {
        self.change_vm("SetVmCloudInit", request, vm::set_seed).await
    }
    async fn set_vm_backup(&self, request: Request<proto::SetVmBackupRequest>) -> Answer<proto::Vm> {
        self.change_vm("SetVmBackup", request, vm::set_backup).await
    }
    async fn set_vm_recovery(&self, request: Request<proto::SetVmRecoveryRequest>) -> Answer<proto::Vm> {
        self.change_vm("SetVmRecovery", request, vm::set_recovery).await
    }
    async fn recover_vm(&self, request: Request<proto::RecoverVmRequest>) -> Answer<proto::Vm> {
        self.change_vm("RecoverVm", request, vm::recover).await
    }
    async fn migrate_vm(&self, request: Request<proto::MigrateVmRequest>) -> Answer<proto::Vm> {
        self.answer(self.vm_migrate(Call::of(request)?).await)
    }
    async fn cancel_migration(&self, request: Request<proto::VmRef>) -> Answer<proto::Vm> {
        self.answer(self.vm_migration_cancel(Call::of(request)?).await)
    }
    async fn delete_vm(&self, request: Request<proto::DeleteVmRequest>) -> Answer<proto::Done> {
        self.do_change("DeleteVm", request, vm::delete).await
    }
    async fn console_log(&self, request: Request<proto::ConsoleLogRequest>) -> Answer<proto::ConsoleLogReply> {
        self.answer(self.vm_console(Call::of(request)?).await)
    }
    async fn follow_console(&self, request: Request<proto::FollowConsoleRequest>) -> Answer<Self::FollowConsoleStream> {
        self.answer(self.console_follow(Call::of(request)?).await.map(parts))
    }
    async fn send_console_input(&self, request: Request<proto::ConsoleInput>) -> Answer<proto::Done> {
        self.answer(self.console_input(Call::of(request)?).await)
    }
    async fn get_guest(&self, request: Request<proto::VmRef>) -> Answer<proto::Guest> {
        self.answer(self.guest_get(Call::of(request)?).await)
    }
    async fn set_vm_password(&self, request: Request<proto::SetVmPasswordRequest>) -> Answer<proto::Login> {
        self.answer(self.password_set(Call::of(request)?).await)
    }

    async fn create_network(&self, request: Request<proto::CreateNetworkRequest>) -> Answer<proto::Network> {
        self.answer(self.network_create(Call::of(request)?).await)
    }
    async fn list_networks(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListNetworksReply> {
        self.answer(self.network_list(Call::of(request)?).await)
    }
    async fn delete_network(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteNetwork", request, network::delete).await
    }

    async fn create_balancer(&self, request: Request<proto::BalancerRequest>) -> Answer<proto::Balancer> {
        self.answer(self.balancer_create(Call::of(request)?).await)
    }
    async fn set_balancer(&self, request: Request<proto::BalancerRequest>) -> Answer<proto::Balancer> {
        self.answer(self.balancer_set(Call::of(request)?).await)
    }
    async fn join_balancer(&self, request: Request<proto::BalancerServerRequest>) -> Answer<proto::Balancer> {
        self.answer(self.balancer_join(Call::of(request)?).await)
    }
    async fn leave_balancer(&self, request: Request<proto::BalancerServerRequest>) -> Answer<proto::Balancer> {
        self.answer(self.balancer_leave(Call::of(request)?).await)
    }
    async fn scale_balancer(&self, request: Request<proto::ScaleBalancerRequest>) -> Answer<proto::Balancer> {
        self.answer(self.balancer_scale(Call::of(request)?).await)
    }
    async fn grow_balancer(&self, request: Request<proto::GrowBalancerRequest>) -> Answer<proto::Balancer> {
        self.answer(self.balancer_grow(Call::of(request)?).await)
    }
    async fn list_balancers(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListBalancersReply> {
        self.answer(self.balancer_list(Call::of(request)?).await)
    }
    async fn get_balancer(&self, request: Request<proto::NamedRef>) -> Answer<proto::Balancer> {
        self.answer(self.balancer_get(Call::of(request)?).await)
    }
    async fn delete_balancer(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteBalancer", request, balancer::delete).await
    }
    async fn set_balancer_image(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("SetBalancerImage", request, balancer::set_image).await
    }
    async fn create_security_group(
        &self,
        request: Request<proto::SecurityGroupRequest>,
    ) -> Answer<proto::SecurityGroup> {
        self.answer(self.security_group_create(Call::of(request)?).await)
    }
    async fn set_security_group(&self, request: Request<proto::SecurityGroupRequest>) -> Answer<proto::SecurityGroup> {
        self.answer(self.security_group_set(Call::of(request)?).await)
    }
    async fn list_security_groups(
        &self,
        request: Request<proto::ListRequest>,
    ) -> Answer<proto::ListSecurityGroupsReply> {
        self.answer(self.security_group_list(Call::of(request)?).await)
    }
    async fn delete_security_group(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteSecurityGroup", request, security::delete).await
    }
    async fn set_vm_security_groups(&self, request: Request<proto::SetVmSecurityGroupsRequest>) -> Answer<proto::Vm> {
        self.change_vm("SetVmSecurityGroups", request, security::set_of_vm).await
    }
    async fn set_vm_rates(&self, request: Request<proto::SetVmRatesRequest>) -> Answer<proto::Vm> {
        self.change_vm("SetVmRates", request, nic::set_rates).await
    }
    async fn explain_traffic(
        &self,
        request: Request<proto::ExplainTrafficRequest>,
    ) -> Answer<proto::ExplainTrafficReply> {
        self.answer(self.traffic_explain(Call::of(request)?).await)
    }
    async fn create_floating_ip(&self, request: Request<proto::FloatingIpRequest>) -> Answer<proto::FloatingIp> {
        self.answer(self.floating_ip_create(Call::of(request)?).await)
    }
    async fn set_floating_ip(&self, request: Request<proto::FloatingIpRequest>) -> Answer<proto::FloatingIp> {
        self.answer(self.floating_ip_set(Call::of(request)?).await)
    }
    async fn list_floating_ips(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListFloatingIpsReply> {
        self.answer(self.floating_ip_list(Call::of(request)?).await)
    }
    async fn delete_floating_ip(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteFloatingIp", request, floating::delete).await
    }
    async fn list_gateways(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListGatewaysReply> {
        self.answer(self.gateway_list(Call::of(request)?).await)
    }
    async fn set_gateway(&self, request: Request<proto::SetGatewayRequest>) -> Answer<proto::Gateway> {
        self.answer(self.gateway_set(Call::of(request)?).await)
    }
    async fn set_uplink(&self, request: Request<proto::SetUplinkRequest>) -> Answer<proto::Done> {
        self.do_change("SetUplink", request, super::gateway::set_uplink).await
    }
    async fn get_floating_pool(&self, request: Request<proto::ListRequest>) -> Answer<proto::FloatingPool> {
        self.answer(self.floating_pool_get(Call::of(request)?).await)
    }
    async fn set_floating_pool(&self, request: Request<proto::FloatingPool>) -> Answer<proto::Done> {
        self.do_change("SetFloatingPool", request, floating::set_pool).await
    }

    async fn import_image(&self, request: Request<Streaming<proto::ImportImageRequest>>) -> Answer<proto::Image> {
        let (call, parts) = Call::of(request)?.split();
        let parts = parts.map(|part| part.map_err(ApiError::from));
        self.answer(self.image_import(call.with(Box::pin(parts))).await)
    }
    async fn export_image(&self, request: Request<proto::NamedRef>) -> Answer<Self::ExportImageStream> {
        self.answer(self.image_export(Call::of(request)?).await.map(parts))
    }
    async fn list_images(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListImagesReply> {
        self.answer(self.image_list(Call::of(request)?).await)
    }
    async fn get_image(&self, request: Request<proto::NamedRef>) -> Answer<proto::Image> {
        self.answer(self.image_get(Call::of(request)?).await)
    }
    async fn share_image(&self, request: Request<proto::ShareImageRequest>) -> Answer<proto::Image> {
        self.answer(self.changed("ShareImage", Call::of(request)?, image::share, view::image).await)
    }
    async fn get_upload(&self, request: Request<proto::GetUploadRequest>) -> Answer<proto::UploadOffset> {
        self.answer(self.upload_get(Call::of(request)?).await)
    }
    async fn abort_upload(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("AbortUpload", request, image::abort_upload).await
    }
    async fn delete_image(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteImage", request, image::delete).await
    }

    async fn rehearse_backup(&self, request: Request<proto::RehearseBackupRequest>) -> Answer<proto::Image> {
        self.answer(self.backup_rehearse(Call::of(request)?).await)
    }
    async fn end_rehearsal(&self, request: Request<proto::NamedRef>) -> Answer<proto::Image> {
        self.answer(self.rehearsal_end(Call::of(request)?).await)
    }

    async fn set_parameter(&self, request: Request<proto::SetParameterRequest>) -> Answer<proto::Parameter> {
        self.answer(self.parameter_set(Call::of(request)?).await)
    }
    async fn get_parameter(&self, request: Request<proto::GetParameterRequest>) -> Answer<proto::Parameter> {
        self.answer(self.parameter_get(Call::of(request)?).await)
    }
    async fn list_parameters(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListParametersReply> {
        self.answer(self.parameter_list(Call::of(request)?).await)
    }
    async fn delete_parameter(&self, request: Request<proto::DeleteParameterRequest>) -> Answer<proto::Done> {
        self.do_change("DeleteParameter", request, parameter::delete).await
    }

    async fn watch(&self, request: Request<proto::WatchRequest>) -> Answer<Self::WatchStream> {
        self.answer(self.watch_begin(Call::of(request)?).await.map(parts))
    }

    async fn get_bill(&self, request: Request<proto::GetBillRequest>) -> Answer<proto::Bill> {
        self.answer(self.bill_get(Call::of(request)?).await)
    }
    async fn set_price(&self, request: Request<proto::SetPriceRequest>) -> Answer<proto::Done> {
        self.do_change("SetPrice", request, bill::set_price).await
    }
    async fn set_seller(&self, request: Request<proto::Seller>) -> Answer<proto::Done> {
        self.do_change("SetSeller", request, invoice::set_seller).await
    }
    async fn close_invoice(&self, request: Request<proto::CloseInvoiceRequest>) -> Answer<proto::Invoice> {
        self.answer(self.invoice_close(Call::of(request)?).await)
    }
    async fn create_credit(&self, request: Request<proto::CreateCreditRequest>) -> Answer<proto::Done> {
        self.do_change("CreateCredit", request, invoice::credit).await
    }
    async fn list_invoices(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListInvoicesReply> {
        self.answer(self.invoice_list(Call::of(request)?).await)
    }
    async fn get_invoice(&self, request: Request<proto::NamedRef>) -> Answer<proto::Invoice> {
        self.answer(self.invoice_get(Call::of(request)?).await)
    }
    async fn list_alerts(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListAlertsReply> {
        self.answer(self.alert_list(Call::of(request)?).await)
    }
    async fn list_audit(&self, request: Request<proto::ListAuditRequest>) -> Answer<proto::ListAuditReply> {
        self.answer(self.audit_list(Call::of(request)?).await)
    }
    async fn get_vm_history(&self, request: Request<proto::VmRef>) -> Answer<proto::ListAuditReply> {
        self.answer(self.vm_history(Call::of(request)?).await)
    }
    async fn open_screen(&self, request: Request<Streaming<proto::ScreenInput>>) -> Answer<Self::OpenScreenStream> {
        let (call, input) = Call::of(request)?.split();
        let input = input.map(|part| part.map_err(ApiError::from));
        self.answer(self.screen_open(call.with(Box::pin(input))).await.map(parts))
    }
    async fn list_prices(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListPricesReply> {
        self.answer(self.price_list(Call::of(request)?).await)
    }

    async fn create_tenant(&self, request: Request<proto::CreateTenantRequest>) -> Answer<proto::Tenant> {
        self.answer(self.tenant_create(Call::of(request)?).await)
    }
    async fn set_quota(&self, request: Request<proto::CreateTenantRequest>) -> Answer<proto::Tenant> {
        self.answer(self.tenant_quota(Call::of(request)?).await)
    }
    async fn list_tenants(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListTenantsReply> {
        self.answer(self.tenant_list(Call::of(request)?).await)
    }
    async fn delete_tenant(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteTenant", request, operator::delete_tenant).await
    }
    async fn create_user(&self, request: Request<proto::CreateUserRequest>) -> Answer<proto::CreateUserReply> {
        self.answer(self.user_create(Call::of(request)?).await)
    }
    async fn get_caller(&self, request: Request<proto::Done>) -> Answer<proto::User> {
        self.answer(self.caller_get(&Call::of(request)?))
    }
    async fn create_token(&self, request: Request<proto::CreateTokenRequest>) -> Answer<proto::CreateUserReply> {
        self.answer(self.token_create(Call::of(request)?).await)
    }
    async fn renew_token(&self, request: Request<proto::RenewTokenRequest>) -> Answer<proto::CreateUserReply> {
        self.answer(self.token_renew(Call::of(request)?).await)
    }
    async fn delete_token(&self, request: Request<proto::TokenRef>) -> Answer<proto::Done> {
        self.do_change("DeleteToken", request, user::delete_token).await
    }
    async fn sign_in(&self, request: Request<proto::Done>) -> Answer<proto::CreateUserReply> {
        self.answer(self.session_begin(Call::of(request)?).await)
    }
    async fn list_users(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListUsersReply> {
        self.answer(self.user_list(Call::of(request)?).await)
    }
    async fn delete_user(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteUser", request, user::delete).await
    }
    async fn create_flavor(&self, request: Request<proto::Flavor>) -> Answer<proto::Flavor> {
        self.answer(self.flavor_create(Call::of(request)?).await)
    }
    async fn list_flavors(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListFlavorsReply> {
        self.answer(self.flavor_list(Call::of(request)?).await)
    }
    async fn delete_flavor(&self, request: Request<proto::NamedRef>) -> Answer<proto::Done> {
        self.do_change("DeleteFlavor", request, operator::delete_flavor).await
    }
    async fn set_setting(&self, request: Request<proto::Setting>) -> Answer<proto::Setting> {
        self.answer(self.setting_set(Call::of(request)?).await)
    }
    async fn list_settings(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListSettingsReply> {
        self.answer(self.setting_list(Call::of(request)?).await)
    }

    async fn list_nodes(&self, request: Request<proto::ListRequest>) -> Answer<proto::ListNodesReply> {
        self.answer(self.node_list(Call::of(request)?).await)
    }
    async fn get_node(&self, request: Request<proto::NamedRef>) -> Answer<proto::Node> {
        self.answer(self.node_get(Call::of(request)?).await)
    }
    async fn label_node(&self, request: Request<proto::LabelNodeRequest>) -> Answer<proto::Node> {
        self.answer(self.node_label(Call::of(request)?).await)
    }
    async fn cordon_node(&self, request: Request<proto::CordonNodeRequest>) -> Answer<proto::Node> {
        self.answer(self.node_cordon(Call::of(request)?).await)
    }
    async fn reboot_node(&self, request: Request<proto::RebootNodeRequest>) -> Answer<proto::Node> {
        self.answer(self.node_reboot(Call::of(request)?).await)
    }
    async fn maintain_node(&self, request: Request<proto::MaintainNodeRequest>) -> Answer<proto::Node> {
        self.answer(self.node_maintain(Call::of(request)?).await)
    }
    async fn drain_node(&self, request: Request<proto::NamedRef>) -> Answer<proto::DrainStatus> {
        self.answer(self.node_drain(Call::of(request)?).await)
    }
    async fn get_drain(&self, request: Request<proto::NamedRef>) -> Answer<proto::DrainStatus> {
        self.answer(self.drain_get(Call::of(request)?).await)
    }
    async fn suggest_moves(&self, request: Request<proto::ListRequest>) -> Answer<proto::SuggestMovesReply> {
        self.answer(self.moves_suggest(Call::of(request)?).await)
    }
    async fn list_set_aside(&self, request: Request<proto::ListSetAsideRequest>) -> Answer<proto::ListSetAsideReply> {
        self.answer(self.set_aside_list(Call::of(request)?).await)
    }
    async fn save_set_aside(&self, request: Request<proto::SaveSetAsideRequest>) -> Answer<proto::SaveSetAsideReply> {
        self.answer(self.set_aside_save(Call::of(request)?).await)
    }
    async fn delete_set_aside(&self, request: Request<proto::SetAsideRef>) -> Answer<proto::Done> {
        self.answer(self.set_aside_delete(Call::of(request)?).await)
    }

    async fn pause_recovery(&self, request: Request<proto::PauseRecoveryRequest>) -> Answer<proto::RecoveryStatus> {
        self.answer(self.recovery_pause(Call::of(request)?).await)
    }
    async fn get_recovery(&self, request: Request<proto::RecoveryRequest>) -> Answer<proto::RecoveryStatus> {
        self.answer(self.recovery_get(Call::of(request)?).await)
    }
    async fn end_rebuilding(&self, request: Request<proto::EndRebuildingRequest>) -> Answer<proto::RecoveryStatus> {
        self.answer(self.rebuilding_end(Call::of(request)?).await)
    }
    async fn remove_node(&self, request: Request<proto::RemoveNodeRequest>) -> Answer<proto::Done> {
        self.do_change("RemoveNode", request, node::remove).await
    }

    async fn issue_join_token(
        &self,
        request: Request<proto::IssueJoinTokenRequest>,
    ) -> Answer<proto::IssueJoinTokenReply> {
        self.answer(self.join_token_issue(Call::of(request)?).await)
    }
    async fn quorum_status(&self, request: Request<proto::QuorumStatusRequest>) -> Answer<proto::QuorumStatusReply> {
        self.answer(self.quorum_survey(Call::of(request)?).await)
    }
    async fn quorum_check(&self, request: Request<proto::QuorumCheckRequest>) -> Answer<proto::QuorumCheckReply> {
        self.answer(self.quorum_examine(Call::of(request)?).await)
    }
    async fn back_up_quorum(&self, request: Request<proto::BackUpQuorumRequest>) -> Answer<Self::BackUpQuorumStream> {
        self.answer(self.quorum_back_up(Call::of(request)?).await.map(parts))
    }
    async fn upgrade_quorum(&self, request: Request<proto::UpgradeQuorumRequest>) -> Answer<proto::UpgradeQuorumReply> {
        self.answer(self.quorum_upgrade(Call::of(request)?).await)
    }
    async fn add_voter(&self, request: Request<proto::ControllerRef>) -> Answer<proto::Done> {
        self.answer(self.quorum_add(Call::of(request)?).await)
    }
    async fn remove_controller(&self, request: Request<proto::ControllerRef>) -> Answer<proto::Done> {
        self.answer(self.quorum_remove(Call::of(request)?).await)
    }
    async fn transfer_leader(&self, request: Request<proto::ControllerRef>) -> Answer<proto::Done> {
        self.answer(self.quorum_transfer(Call::of(request)?).await)
    }
    async fn get_authority(&self, request: Request<proto::GetAuthorityRequest>) -> Answer<proto::AuthorityReply> {
        self.answer(self.authority_get(Call::of(request)?).await)
    }
    async fn exchange_authority(&self, request: Request<proto::Authority>) -> Answer<proto::AuthorityReply> {
        self.answer(self.authority_exchange(Call::of(request)?).await)
    }
}

fn parts<T: 'static>(flow: Flow<T>) -> Parts<T> {
    Box::pin(flow.map(|part| part.map_err(Status::from)))
}
