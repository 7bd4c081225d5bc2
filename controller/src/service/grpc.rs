//! The public API over gRPC, one line per call. `service` does the work.

use std::sync::Arc;

use api::{error::ApiError, proto::*};
use model::{Command, State};
use prost::Message;

use super::{
    Flow, MAX_LARGE_BYTES, MAX_REQUEST_BYTES, Service,
    balancing::balancer,
    balancing::scaling_group,
    call::Call,
    machines::{cdrom, device_class, disk, hardware, nic, vm},
    networks::{floating, network, security},
    quorum::{node, node_run, operator, receiver, silence},
    storage::{image, offsite, pool, snapshot, volume},
    tenants::{bill, invoice, parameter, ssh_key, user},
    view,
};
use crate::{
    auth::gate::Gate,
    core::{Core, caller::Caller},
};

mod dispatch;

use dispatch::{Dispatch, Handler, TakesOne, TakesStream, decode_parts, encode, encode_parts};

/// The public API with all its checks. The gRPC port, HTTP/JSON and the console all call it (ADR 0093).
pub(crate) type Server = Gate<Dispatch>;

pub(crate) fn server(core: &Arc<Core>) -> Server {
    let service = Arc::new(Service { core: core.clone() });
    let taking = |most_bytes| Dispatch { service: service.clone(), most_bytes };
    Gate::new(core.clone(), taking(MAX_REQUEST_BYTES), taking(MAX_LARGE_BYTES))
}

impl Service {
    /// Runs a change whose reply is the machine.
    async fn change_vm<B, F>(&self, method: &str, call: Call<B>, command: F) -> Result<Vm, ApiError>
    where
        B: Message,
        F: Fn(&State, &Caller, &B) -> Result<Command, ApiError> + Sync,
    {
        let view = |state: &State, vm: &model::Vm| {
            self.core.with_telemetry(|telemetry| view::vm_with_access(state, telemetry, vm))
        };
        self.changed(method, call, command, view).await
    }

    /// Runs a change whose reply is only that it was done.
    async fn do_change<B, F>(&self, method: &str, call: Call<B>, command: F) -> Result<Done, ApiError>
    where
        B: Message,
        F: Fn(&State, &Caller, &B) -> Result<Command, ApiError> + Sync,
    {
        self.change(method, &call, command).await.map(|_| Done {})
    }
}

/// Lists the handlers. Each line is `method(Request) -> Reply = what answers it;`, and a reply in parts is `Flow<Part>`. The calls
/// that take a stream come first.
macro_rules! calls {
    (
        |$it:ident, $call:ident|
        { $($takes:ident($Part:ty) -> $End:ident $(<$EndPart:ty>)? = $taken:expr;)* }
        $($method:ident($Body:ty) -> $Reply:ident $(<$ReplyPart:ty>)? = $result:expr;)*
    ) => {
        static TAKE_STREAM: &[Handler<TakesStream>] = &[$(Handler {
            name: stringify!($takes),
            #[cfg(test)]
            types: [stringify!($Part), stringify!($End $($EndPart)?)],
            run: |$it, call| Box::pin(async move {
                let $call = decode_parts::<$Part>(call);
                let reply: Result<$End $(<$EndPart>)?, ApiError> = $taken;
                reply.map(encoder!($($EndPart)?))
            }),
        },)*];

        static TAKE_ONE: &[Handler<TakesOne>] = &[$(Handler {
            name: stringify!($method),
            #[cfg(test)]
            types: [stringify!($Body), stringify!($Reply $($ReplyPart)?)],
            run: |$it, request| Box::pin(async move {
                let $call = request.decode::<$Body>()?;
                let reply: Result<$Reply $(<$ReplyPart>)?, ApiError> = $result;
                reply.map(encoder!($($ReplyPart)?))
            }),
        },)*];
    };
}

macro_rules! encoder {
    () => {
        encode
    };
    ($Part:ty) => {
        encode_parts
    };
}

calls! { |it, call|
    {
        import_image(ImportImageRequest) -> Image = it.image_import(call).await;
        convert_image(ConvertImageRequest) -> Task = it.image_convert(call).await;
        open_screen(ScreenInput) -> Flow<Chunk> = it.screen_open(call).await;
    }

    create_vm(CreateVmRequest) -> Vm = it.vm_create(call).await;
    create_vms(CreateVmsRequest) -> ListVmsReply = it.vms_create(call).await;
    count_vms(ListRequest) -> VmCounts = it.vm_counts(call).await;
    get_vm_defaults(GetVmDefaultsRequest) -> VmDefaults = it.vm_defaults(call).await;
    clone_vm(CloneVmRequest) -> Vm = it.vm_clone(call).await;
    get_vm(GetVmRequest) -> Vm = it.vm_get(call).await;
    set_vm_options(SetVmOptionsRequest) -> Vm = it.change_vm("SetVmOptions", call, super::machines::launch::set_options).await;
    get_vm_user_data(VmRef) -> VmUserData = it.vm_user_data(call).await;
    list_deleted_vms(ListRequest) -> ListVmsReply = it.deleted_vm_list(call).await;
    list_vms(ListVmsRequest) -> ListVmsReply = it.vm_list(call).await;
    explain_vm(GetVmRequest) -> ExplainVmReply = it.vm_explain(call).await;
    stream_vms(ListVmsRequest) -> Flow<ListVmsReply> = it.vm_stream(call).await;
    set_vm_power(SetVmPowerRequest) -> Vm = it.change_vm("SetVmPower", call, vm::power).await;
    reboot_vm(RebootVmRequest) -> Vm = it.change_vm("RebootVm", call, vm::reboot).await;
    set_vm(SetVmRequest) -> Vm = it.change_vm("SetVm", call, vm::set).await;
    resize_vm(ResizeVmRequest) -> Vm = it.change_vm("ResizeVm", call, vm::resize).await;
    back_up_vm(BackUpVmRequest) -> Vm = it.change_vm("BackUpVm", call, vm::back_up).await;
    copy_vm_disk(CopyVmDiskRequest) -> Vm = it.change_vm("CopyVmDisk", call, snapshot::copy).await;
    delete_vm_set_aside(VmRef) -> Vm = it.vm_set_aside_delete(call).await;
    revert_vm(RevertVmRequest) -> Vm = it.change_vm("RevertVm", call, snapshot::revert).await;
    restore_backup(RestoreBackupRequest) -> Vm = it.change_vm("RestoreBackup", call, snapshot::restore).await;
    insert_vm_cdrom(InsertVmCdromRequest) -> Vm = it.change_vm("InsertVmCdrom", call, cdrom::insert).await;
    eject_vm_cdrom(EjectVmCdromRequest) -> Vm = it.change_vm("EjectVmCdrom", call, cdrom::eject).await;
    set_vm_boot_order(SetVmBootOrderRequest) -> Vm = it.change_vm("SetVmBootOrder", call, cdrom::set_boot_order).await;
    add_vm_nic(AddVmNicRequest) -> Vm = it.change_vm("AddVmNic", call, nic::add).await;
    remove_vm_nic(RemoveVmNicRequest) -> Vm = it.change_vm("RemoveVmNic", call, nic::remove).await;
    add_vm_disk(VmDiskRequest) -> Vm = it.change_vm("AddVmDisk", call, disk::add).await;
    grow_vm_disk(VmDiskRequest) -> Vm = it.change_vm("GrowVmDisk", call, disk::grow).await;
    remove_vm_disk(RemoveVmDiskRequest) -> Vm = it.change_vm("RemoveVmDisk", call, disk::remove).await;
    move_vm_disk(MoveVmDiskRequest) -> Vm = it.change_vm("MoveVmDisk", call, disk::move_root).await;
    set_vm_disk_limit(SetVmDiskLimitRequest) -> Vm = it.change_vm("SetVmDiskLimit", call, hardware::limit_disks).await;
    set_vm_hardware(SetVmHardwareRequest) -> Vm = it.change_vm("SetVmHardware", call, hardware::set).await;
    set_vm_cloud_init(SetVmCloudInitRequest) -> Vm = it.vm_set_seed(call).await;
    set_vm_backup(SetVmBackupRequest) -> Vm = it.vm_set_backup(call).await;
    set_backup_schedule(SetBackupScheduleRequest) -> BackupSchedule = it.schedule_set(call).await;
    get_backup_schedule(TenantRef) -> BackupSchedule = it.schedule_get(call).await;
    preview_backup_schedule(PreviewBackupScheduleRequest) -> SchedulePreview = it.schedule_preview(call).await;
    set_volume_backup(SetVolumeBackupRequest) -> Volume = it.volume_set_backup(call).await;
    get_backup(NamedRef) -> Image = it.backup_get(call).await;
    set_vm_recovery(SetVmRecoveryRequest) -> Vm = it.change_vm("SetVmRecovery", call, vm::set_recovery).await;
    recover_vm(RecoverVmRequest) -> Vm = it.change_vm("RecoverVm", call, vm::recover).await;
    migrate_vm(MigrateVmRequest) -> Vm = it.vm_migrate(call).await;
    cancel_migration(VmRef) -> Vm = it.vm_migration_cancel(call).await;
    delete_vm(DeleteVmRequest) -> Done = it.do_change("DeleteVm", call, vm::delete).await;
    console_log(ConsoleLogRequest) -> ConsoleLogReply = it.vm_console(call).await;
    follow_console(FollowConsoleRequest) -> Flow<ConsoleOutput> = it.console_follow(call).await;
    send_console_input(ConsoleInput) -> Done = it.console_input(call).await;
    get_guest(VmRef) -> Guest = it.guest_get(call).await;
    set_vm_password(SetVmPasswordRequest) -> Login = it.password_set(call).await;

    create_volume(CreateVolumeRequest) -> Volume = it.change_volume("CreateVolume", call, volume::create).await;
    list_volumes(ListVolumesRequest) -> ListVolumesReply = it.volume_list(call).await;
    get_volume(NamedRef) -> Volume = it.volume_get(call).await;
    attach_volume(AttachVolumeRequest) -> Volume = it.change_volume("AttachVolume", call, volume::attach).await;
    detach_volume(DetachVolumeRequest) -> Volume = it.change_volume("DetachVolume", call, volume::detach).await;
    grow_volume(GrowVolumeRequest) -> Volume = it.change_volume("GrowVolume", call, volume::grow).await;
    back_up_volume(NamedRef) -> Volume = it.change_volume("BackUpVolume", call, volume::back_up).await;
    delete_volume(NamedRef) -> Done = it.do_change("DeleteVolume", call, volume::delete).await;
    retire_volume(NamedRef) -> Done = it.do_change("RetireVolume", call, volume::retire).await;
    set_volume(SetVolumeRequest) -> Volume = it.change_volume("SetVolume", call, volume::set).await;
    create_volume_snapshot(CreateVolumeSnapshotRequest) -> VolumeSnapshot = it.volume_snapshot_create(call).await;
    list_volume_snapshots(ListVolumeSnapshotsRequest) -> ListVolumeSnapshotsReply = it.volume_snapshot_list(call).await;
    get_volume_snapshot(NamedRef) -> VolumeSnapshot = it.volume_snapshot_get(call).await;
    delete_volume_snapshot(NamedRef) -> Done =
        it.do_change("DeleteVolumeSnapshot", call, volume::delete_snapshot).await;
    create_device_class(DeviceClassRequest) -> DeviceClass =
        it.change_class("CreateDeviceClass", (&call, &call.body.name), device_class::create).await;
    set_device_class(DeviceClassRequest) -> DeviceClass =
        it.change_class("SetDeviceClass", (&call, &call.body.name), device_class::set).await;
    set_device_quota(SetDeviceQuotaRequest) -> DeviceClass =
        it.change_class("SetDeviceQuota", (&call, &call.body.name), device_class::set_quota).await;
    add_device_unit(DeviceUnitRequest) -> DeviceClass =
        it.change_class("AddDeviceUnit", (&call, &call.body.name), device_class::add).await;
    remove_device_unit(DeviceUnitRequest) -> DeviceClass =
        it.change_class("RemoveDeviceUnit", (&call, &call.body.name), device_class::remove).await;
    list_device_classes(ListRequest) -> ListDeviceClassesReply = it.class_list(call).await;
    get_device_class(NamedRef) -> DeviceClass = it.class_get(call).await;
    delete_device_class(NamedRef) -> Done = it.do_change("DeleteDeviceClass", call, device_class::delete).await;

    list_storage_pools(ListRequest) -> ListStoragePoolsReply = it.pool_list(call).await;
    create_storage_pool(CreateStoragePoolRequest) -> StoragePool =
        it.change_pool("CreateStoragePool", call, pool::create).await;
    get_storage_pool(NamedRef) -> StoragePool = it.pool_get(call).await;
    set_storage_pool(SetStoragePoolRequest) -> StoragePool = it.change_pool("SetStoragePool", call, pool::set).await;
    delete_storage_pool(DeleteStoragePoolRequest) -> Done = it.do_change("DeleteStoragePool", call, pool::delete).await;

    create_network(CreateNetworkRequest) -> Network = it.network_create(call).await;
    list_networks(ListRequest) -> ListNetworksReply = it.network_list(call).await;
    get_network(NamedRef) -> Network = it.one_of(call, view::network).await;
    delete_network(NamedRef) -> Done = it.do_change("DeleteNetwork", call, network::delete).await;
    create_routed_network(CreateRoutedNetworkRequest) -> Network =
        it.changed("CreateRoutedNetwork", call, network::create_routed, view::network).await;
    create_default_network(TenantRef) -> Network =
        it.changed("CreateDefaultNetwork", call, network::create_default, view::network).await;
    delete_empty_network(NamedRef) -> Done = it.do_change("DeleteEmptyNetwork", call, network::delete_empty).await;
    list_zones(ListRequest) -> ListZonesReply = it.zone_list(call).await;
    create_subnet(CreateSubnetRequest) -> Subnet =
        it.changed("CreateSubnet", call, super::networks::subnet::create, super::networks::subnet::view).await;
    list_subnets(ListRequest) -> ListSubnetsReply = it.subnet_list(call).await;
    get_subnet(NamedRef) -> Subnet = it.one_of(call, super::networks::subnet::view).await;
    set_subnet(SetSubnetRequest) -> Subnet =
        it.changed("SetSubnet", call, super::networks::subnet::set, super::networks::subnet::view).await;
    delete_subnet(NamedRef) -> Done = it.do_change("DeleteSubnet", call, super::networks::subnet::delete).await;
    create_route_table(CreateRouteTableRequest) -> RouteTable =
        it.changed("CreateRouteTable", call, super::networks::route_table::create, super::networks::route_table::view).await;
    list_route_tables(ListRequest) -> ListRouteTablesReply = it.route_table_list(call).await;
    get_route_table(NamedRef) -> RouteTable = it.one_of(call, super::networks::route_table::view).await;
    create_route(CreateRouteRequest) -> RouteTable =
        it.changed("CreateRoute", call, super::networks::route_table::create_route, super::networks::route_table::view).await;
    delete_route(NamedRef) -> RouteTable =
        it.changed("DeleteRoute", call, super::networks::route_table::delete_route, super::networks::route_table::view).await;
    associate_route_table(AssociateRouteTableRequest) -> RouteTableAssociation = it.route_table_associate(call).await;
    disassociate_route_table(DisassociateRouteTableRequest) -> Subnet =
        it.changed("DisassociateRouteTable", call, super::networks::route_table::disassociate, super::networks::subnet::view).await;
    delete_route_table(NamedRef) -> Done = it.do_change("DeleteRouteTable", call, super::networks::route_table::delete).await;
    create_internet_gateway(InternetGatewayRequest) -> InternetGateway =
        it.changed("CreateInternetGateway", call, super::networks::gateway::internet::create, super::networks::gateway::internet::view).await;
    list_internet_gateways(ListRequest) -> ListInternetGatewaysReply = it.internet_gateway_list(call).await;
    get_internet_gateway(NamedRef) -> InternetGateway = it.one_of(call, super::networks::gateway::internet::view).await;
    attach_internet_gateway(InternetGatewayRequest) -> InternetGateway =
        it.changed("AttachInternetGateway", call, super::networks::gateway::internet::attach, super::networks::gateway::internet::view).await;
    detach_internet_gateway(InternetGatewayRequest) -> InternetGateway =
        it.changed("DetachInternetGateway", call, super::networks::gateway::internet::detach, super::networks::gateway::internet::view).await;
    delete_internet_gateway(NamedRef) -> Done =
        it.do_change("DeleteInternetGateway", call, super::networks::gateway::internet::delete).await;
    create_nat_gateway(CreateNatGatewayRequest) -> NatGateway =
        it.changed("CreateNatGateway", call, super::networks::gateway::nat::create, super::networks::gateway::nat::view).await;
    list_nat_gateways(ListRequest) -> ListNatGatewaysReply = it.nat_gateway_list(call).await;
    list_deleted_nat_gateways(ListRequest) -> ListNatGatewaysReply = it.nat_gateway_list_deleted(call).await;
    get_nat_gateway(NamedRef) -> NatGateway = it.one_of(call, super::networks::gateway::nat::view).await;
    delete_nat_gateway(NamedRef) -> Done = it.do_change("DeleteNatGateway", call, super::networks::gateway::nat::delete).await;

    create_balancer(BalancerRequest) -> Balancer = it.balancer_create(call).await;
    set_balancer(BalancerRequest) -> Balancer = it.balancer_set(call).await;
    join_balancer(BalancerServerRequest) -> Balancer = it.balancer_join(call).await;
    leave_balancer(BalancerServerRequest) -> Balancer = it.balancer_leave(call).await;
    scale_balancer(ScaleBalancerRequest) -> Balancer = it.balancer_scale(call).await;
    grow_balancer(GrowBalancerRequest) -> Balancer = it.balancer_grow(call).await;
    create_launch_template(LaunchTemplateRequest) -> LaunchTemplate =
        it.changed("CreateLaunchTemplate", call, super::balancing::launch_template::create, super::balancing::launch_template::shown).await;
    list_launch_templates(ListRequest) -> ListLaunchTemplatesReply = it.launch_template_list(call).await;
    get_launch_template(NamedRef) -> LaunchTemplate = it.one_of(call, super::balancing::launch_template::shown).await;
    delete_launch_template(NamedRef) -> Done =
        it.do_change("DeleteLaunchTemplate", call, super::balancing::launch_template::delete).await;
    add_template_version(LaunchTemplateRequest) -> TemplateVersion = it.template_version_add(call).await;
    list_template_versions(ListTemplateVersionsRequest) -> ListTemplateVersionsReply =
        it.template_version_list(call).await;
    get_template_version(TemplateVersionRef) -> TemplateVersion = it.template_version_get(call).await;
    set_default_template_version(SetDefaultTemplateVersionRequest) -> LaunchTemplate =
        it.changed("SetDefaultTemplateVersion", call, super::balancing::launch_template::set_default, super::balancing::launch_template::shown).await;
    delete_template_versions(DeleteTemplateVersionsRequest) -> LaunchTemplate =
        it.changed("DeleteTemplateVersions", call, super::balancing::launch_template::delete_versions, super::balancing::launch_template::shown).await;
    create_scaling_group(ScalingGroupRequest) -> ScalingGroup =
        it.changed("CreateScalingGroup", call, scaling_group::create, scaling_group::shown).await;
    list_scaling_groups(ListRequest) -> ListScalingGroupsReply = it.scaling_group_list(call).await;
    get_scaling_group(NamedRef) -> ScalingGroup = it.one_of(call, scaling_group::shown).await;
    change_scaling_group(ScalingGroupRequest) -> ScalingGroup =
        it.changed("ChangeScalingGroup", call, scaling_group::change, scaling_group::shown).await;
    refresh_scaling_group(RefreshRequest) -> ScalingGroup =
        it.changed("RefreshScalingGroup", call, scaling_group::refresh, scaling_group::shown).await;
    cancel_refresh(NamedRef) -> ScalingGroup = it.changed("CancelRefresh", call, scaling_group::cancel_refresh, scaling_group::shown).await;
    remove_group_members(RemoveGroupMembersRequest) -> ScalingGroup =
        it.changed("RemoveGroupMembers", call, scaling_group::remove_members, scaling_group::shown).await;
    delete_scaling_group(DeleteScalingGroupRequest) -> Done =
        it.do_change("DeleteScalingGroup", call, scaling_group::delete).await;
    list_balancers(ListRequest) -> ListBalancersReply = it.balancer_list(call).await;
    get_balancer(NamedRef) -> Balancer = it.balancer_get(call).await;
    delete_balancer(NamedRef) -> Done = it.do_change("DeleteBalancer", call, balancer::delete).await;
    set_balancer_image(NamedRef) -> Done = it.do_change("SetBalancerImage", call, balancer::set_image).await;
    create_group_balancer(CreateGroupBalancerRequest) -> Balancer =
        it.changed("CreateGroupBalancer", call, balancer::front::create, super::view::balancer).await;
    configure_balancer(ConfigureBalancerRequest) -> Balancer = it.balancer_configure(call).await;
    create_listener(ListenerRequest) -> Balancer =
        it.changed("CreateListener", call, balancer::front::listen, super::view::balancer).await;
    set_listener(ListenerRequest) -> Balancer =
        it.changed("SetListener", call, balancer::front::set, super::view::balancer).await;
    delete_listener(ListenerRequest) -> Balancer =
        it.changed("DeleteListener", call, balancer::front::stop, super::view::balancer).await;
    create_target_group(TargetGroupRequest) -> TargetGroup =
        it.changed("CreateTargetGroup", call, super::balancing::target_group::create, super::balancing::target_group::shown).await;
    set_target_group(TargetGroupRequest) -> TargetGroup =
        it.changed("SetTargetGroup", call, super::balancing::target_group::set, super::balancing::target_group::shown).await;
    add_targets(TargetsRequest) -> TargetGroup =
        it.changed("AddTargets", call, super::balancing::target_group::add, super::balancing::target_group::shown).await;
    remove_targets(TargetsRequest) -> TargetGroup =
        it.changed("RemoveTargets", call, super::balancing::target_group::remove, super::balancing::target_group::shown).await;
    list_target_groups(ListRequest) -> ListTargetGroupsReply = it.target_group_list(call).await;
    get_target_group(NamedRef) -> TargetGroup = it.target_group_get(call).await;
    delete_target_group(NamedRef) -> Done = it.do_change("DeleteTargetGroup", call, super::balancing::target_group::delete).await;
    create_security_group(SecurityGroupRequest) -> SecurityGroup = it.security_group_create(call).await;
    set_security_group(SecurityGroupRequest) -> SecurityGroup = it.security_group_set(call).await;
    list_security_groups(ListRequest) -> ListSecurityGroupsReply = it.security_group_list(call).await;
    get_security_group(NamedRef) -> SecurityGroup = it.one_of(call, security::shown).await;
    edit_security_rules(EditSecurityRulesRequest) -> SecurityGroup =
        it.changed("EditSecurityRules", call, security::edit, security::shown).await;
    list_network_acls(ListRequest) -> ListNetworkAclsReply = it.network_acl_list(call).await;
    get_network_acl(NamedRef) -> NetworkAcl = it.network_acl_get(call).await;
    set_network_acl(SetNetworkAclRequest) -> NetworkAcl = it.network_acl_set(call).await;
    delete_security_group(NamedRef) -> Done = it.do_change("DeleteSecurityGroup", call, security::delete).await;
    set_vm_security_groups(SetVmSecurityGroupsRequest) -> Vm =
        it.change_vm("SetVmSecurityGroups", call, security::set_of_vm).await;
    set_vm_rates(SetVmRatesRequest) -> Vm = it.change_vm("SetVmRates", call, nic::set_rates).await;
    explain_traffic(ExplainTrafficRequest) -> ExplainTrafficReply = it.traffic_explain(call).await;
    create_floating_ip(FloatingIpRequest) -> FloatingIp = it.floating_ip_create(call).await;
    set_floating_ip(FloatingIpRequest) -> FloatingIp = it.floating_ip_set(call).await;
    list_floating_ips(ListRequest) -> ListFloatingIpsReply = it.floating_ip_list(call).await;
    delete_floating_ip(NamedRef) -> Done = it.do_change("DeleteFloatingIp", call, floating::delete).await;
    attach_floating_ip(AttachFloatingIpRequest) -> FloatingIp = it.floating_ip_attach(call).await;
    detach_floating_ip(DetachFloatingIpRequest) -> FloatingIp = it.floating_ip_detach(call).await;
    release_floating_ip(NamedRef) -> Done = it.do_change("ReleaseFloatingIp", call, floating::release).await;
    list_gateways(ListRequest) -> ListGatewaysReply = it.gateway_list(call).await;
    set_gateway(SetGatewayRequest) -> Gateway = it.gateway_set(call).await;
    set_uplink(SetUplinkRequest) -> Done = it.do_change("SetUplink", call, super::networks::gateway::set_uplink).await;
    get_floating_pool(ListRequest) -> FloatingPool = it.floating_pool_get(call).await;
    set_floating_pool(FloatingPool) -> Done = it.do_change("SetFloatingPool", call, floating::set_pool).await;

    export_image(NamedRef) -> Flow<Chunk> = it.image_export(call).await;
    list_images(ListRequest) -> ListImagesReply = it.image_list(call).await;
    get_image(NamedRef) -> Image = it.image_get(call).await;
    copy_image(CopyImageRequest) -> Image = it.changed("CopyImage", call, image::copy, view::image).await;
    share_image(ShareImageRequest) -> Image = it.changed("ShareImage", call, image::share, view::image).await;
    set_image(SetImageRequest) -> Image = it.changed("SetImage", call, image::set, view::image).await;
    list_catalogue(ListRequest) -> ListCatalogueReply = it.catalogue_list(call).await;
    fetch_image(FetchImageRequest) -> Task = it.image_fetch(call).await;
    get_upload(GetUploadRequest) -> UploadOffset = it.upload_get(call).await;
    abort_upload(NamedRef) -> Done = it.do_change("AbortUpload", call, image::abort_upload).await;
    delete_image(NamedRef) -> Done = it.do_change("DeleteImage", call, image::delete).await;
    create_image(CreateImageRequest) -> Image = it.image_create(call).await;
    retire_image(NamedRef) -> Done = it.do_change("RetireImage", call, image::retire).await;

    rehearse_backup(RehearseBackupRequest) -> Image = it.backup_rehearse(call).await;
    end_rehearsal(NamedRef) -> Image = it.rehearsal_end(call).await;
    list_backup_files(ListBackupFilesRequest) -> ListBackupFilesReply = it.backup_files_list(call).await;
    read_backup_file(ReadBackupFileRequest) -> Flow<Download> = it.backup_file_read(call).await;
    export_backup(ExportBackupRequest) -> Flow<Download> = it.backup_export(call).await;

    change_labels(ChangeLabelsRequest) -> Done = it.do_change("ChangeLabels", call, super::tenants::label::change).await;
    list_labels(ListLabelsRequest) -> ListLabelsReply = it.label_list(call).await;
    create_key_pair(CreateKeyPairRequest) -> KeyPair =
        it.changed("CreateKeyPair", call, super::tenants::key_pair::create, super::tenants::key_pair::view).await;
    list_key_pairs(ListRequest) -> ListKeyPairsReply = it.key_pair_list(call).await;
    get_key_pair(NamedRef) -> KeyPair = it.one_of(call, super::tenants::key_pair::view).await;
    delete_key_pair(NamedRef) -> Done = it.do_change("DeleteKeyPair", call, super::tenants::key_pair::delete).await;

    set_parameter(SetParameterRequest) -> Parameter = it.parameter_set(call).await;
    get_parameter(GetParameterRequest) -> Parameter = it.parameter_get(call).await;
    list_parameters(ListRequest) -> ListParametersReply = it.parameter_list(call).await;
    delete_parameter(DeleteParameterRequest) -> Done = it.do_change("DeleteParameter", call, parameter::delete).await;

    watch(WatchRequest) -> Flow<WatchReply> = it.watch_begin(call).await;

    get_bill(GetBillRequest) -> Bill = it.bill_get(call).await;
    list_bills(ListRequest) -> ListBillsReply = it.bill_list(call).await;
    set_price(SetPriceRequest) -> Done = it.do_change("SetPrice", call, bill::set_price).await;
    set_seller(Seller) -> Done = it.seller_set(call).await;
    get_seller(Done) -> Seller = it.seller_get(call).await;
    close_invoice(CloseInvoiceRequest) -> Invoice = it.invoice_close(call).await;
    create_credit(CreateCreditRequest) -> Done = it.do_change("CreateCredit", call, invoice::credit).await;
    delete_credit(DeleteCreditRequest) -> Done = it.do_change("DeleteCredit", call, invoice::delete_credit).await;
    list_invoices(ListRequest) -> ListInvoicesReply = it.invoice_list(call).await;
    get_invoice(NamedRef) -> Invoice = it.invoice_get(call).await;
    list_alerts(ListRequest) -> ListAlertsReply = it.alert_list(call).await;
    create_receiver(CreateReceiverRequest) -> Receiver = it.receiver_create(call).await;
    list_receivers(ListRequest) -> ListReceiversReply = it.receiver_list(call).await;
    confirm_receiver(ConfirmReceiverRequest) -> Receiver = it.receiver_confirm(call).await;
    test_receiver(ReceiverRef) -> TestReceiverReply = it.receiver_test(call).await;
    delete_receiver(ReceiverRef) -> Done = it.do_change("DeleteReceiver", call, receiver::delete).await;
    create_silence(CreateSilenceRequest) -> Silence = it.silence_create(call).await;
    list_silences(ListRequest) -> ListSilencesReply = it.silence_list(call).await;
    delete_silence(NamedRef) -> Done = it.do_change("DeleteSilence", call, silence::delete).await;
    get_offsite(GetOffsiteRequest) -> Offsite = it.offsite_show(call).await;
    set_offsite(SetOffsiteRequest) -> Offsite = it.offsite_set(call).await;
    unset_offsite(UnsetOffsiteRequest) -> Done = it.do_change("UnsetOffsite", call, offsite::unset).await;
    sync_offsite(SyncOffsiteRequest) -> Done = it.do_change("SyncOffsite", call, offsite::sync).await;
    map_offsite_pool(MapOffsitePoolRequest) -> Done = it.do_change("MapOffsitePool", call, offsite::map_pool).await;
    fetch_offsite(FetchOffsiteRequest) -> FetchOffsiteReply = it.offsite_fetch(call).await;
    start_node_run(StartNodeRunRequest) -> NodeRun = it.run_start(call).await;
    list_node_runs(ListRequest) -> ListNodeRunsReply = it.run_list(call).await;
    get_node_run(NamedRef) -> NodeRun = it.run_get(call).await;
    cancel_node_run(NamedRef) -> NodeRun = it.run_cancel(call).await;
    pin_vm(PinVmRequest) -> Vm = it.change_vm("PinVm", call, node_run::pin).await;
    list_tasks(ListRequest) -> ListTasksReply = it.task_list(call).await;
    get_vm_stats(VmStatsRequest) -> Stats = it.vm_stats(call).await;
    get_node_stats(NodeStatsRequest) -> Stats = it.node_stats(call).await;
    get_balancer_stats(BalancerStatsRequest) -> Stats = it.balancer_stats(call).await;
    list_top_vms(ListTopVmsRequest) -> ListTopVmsReply = it.top_vms(call).await;
    list_audit(ListAuditRequest) -> ListAuditReply = it.audit_list(call).await;
    get_vm_history(VmRef) -> ListAuditReply = it.vm_history(call).await;
    list_prices(ListRequest) -> ListPricesReply = it.price_list(call).await;

    create_tenant(CreateTenantRequest) -> Tenant = it.tenant_create(call).await;
    set_quota(CreateTenantRequest) -> Tenant = it.tenant_quota(call).await;
    list_tenants(ListRequest) -> ListTenantsReply = it.tenant_list(call).await;
    delete_tenant(NamedRef) -> Done = it.do_change("DeleteTenant", call, operator::delete_tenant).await;
    create_user(CreateUserRequest) -> CreateUserReply = it.user_create(call).await;
    get_caller(Done) -> User = it.caller_get(&call);
    create_token(CreateTokenRequest) -> CreateUserReply = it.token_create(call).await;
    renew_token(RenewTokenRequest) -> CreateUserReply = it.token_renew(call).await;
    delete_token(TokenRef) -> Done = it.do_change("DeleteToken", call, user::delete_token).await;
    sign_in(Done) -> CreateUserReply = it.session_begin(call).await;
    list_users(ListRequest) -> ListUsersReply = it.user_list(call).await;
    delete_user(NamedRef) -> Done = it.do_change("DeleteUser", call, user::delete).await;
    add_ssh_key(AddSshKeyRequest) -> SshKey = it.ssh_key_add(call).await;
    create_access_key(CreateAccessKeyRequest) -> NewAccessKey = it.access_key_create(call).await;
    list_access_keys(TenantRef) -> ListAccessKeysReply = it.access_key_list(call).await;
    delete_access_key(AccessKeyRef) -> Done = it.do_change("DeleteAccessKey", call, super::tenants::access_key::delete).await;
    list_ssh_keys(Done) -> ListSshKeysReply = it.ssh_key_list(call).await;
    delete_ssh_key(SshKeyRef) -> Done = it.do_change("DeleteSshKey", call, ssh_key::delete).await;
    create_flavor(Flavor) -> Flavor = it.flavor_create(call).await;
    list_flavors(ListRequest) -> ListFlavorsReply = it.flavor_list(call).await;
    delete_flavor(NamedRef) -> Done = it.do_change("DeleteFlavor", call, operator::delete_flavor).await;
    set_setting(Setting) -> Setting = it.setting_set_by_any_name(call).await;
    set_text_setting(TextSetting) -> TextSetting = it.text_setting_set(call).await;
    list_settings(ListRequest) -> ListSettingsReply = it.setting_list(call).await;

    list_nodes(ListRequest) -> ListNodesReply = it.node_list(call).await;
    get_node(NamedRef) -> Node = it.node_get(call).await;
    label_node(LabelNodeRequest) -> Node = it.node_label(call).await;
    cordon_node(CordonNodeRequest) -> Node = it.node_cordon(call).await;
    reboot_node(RebootNodeRequest) -> Node = it.node_reboot(call).await;
    maintain_node(MaintainNodeRequest) -> Node = it.node_maintain(call).await;
    drain_node(NamedRef) -> DrainStatus = it.node_drain(call).await;
    get_drain(NamedRef) -> DrainStatus = it.drain_get(call).await;
    suggest_moves(ListRequest) -> SuggestMovesReply = it.moves_suggest(call).await;
    list_set_aside(ListSetAsideRequest) -> ListSetAsideReply = it.set_aside_list(call).await;
    save_set_aside(SaveSetAsideRequest) -> SaveSetAsideReply = it.set_aside_save(call).await;
    delete_set_aside(SetAsideRef) -> Done = it.set_aside_delete(call).await;

    pause_recovery(PauseRecoveryRequest) -> RecoveryStatus = it.recovery_pause(call).await;
    get_recovery(RecoveryRequest) -> RecoveryStatus = it.recovery_get(call).await;
    end_rebuilding(EndRebuildingRequest) -> RecoveryStatus = it.rebuilding_end(call).await;
    remove_node(RemoveNodeRequest) -> Done = it.do_change("RemoveNode", call, node::remove).await;

    issue_join_token(IssueJoinTokenRequest) -> IssueJoinTokenReply = it.join_token_issue(call).await;
    create_invitation(CreateInvitationRequest) -> Invitation = it.invitation_create(call).await;
    quorum_status(QuorumStatusRequest) -> QuorumStatusReply = it.quorum_survey(call).await;
    quorum_check(QuorumCheckRequest) -> QuorumCheckReply = it.quorum_examine(call).await;
    back_up_quorum(BackUpQuorumRequest) -> Flow<Chunk> = it.quorum_back_up(call).await;
    upgrade_quorum(UpgradeQuorumRequest) -> UpgradeQuorumReply = it.quorum_upgrade(call).await;
    add_voter(ControllerRef) -> Done = it.quorum_add(call).await;
    remove_controller(ControllerRef) -> Done = it.quorum_remove(call).await;
    accept_clock(AcceptClockRequest) -> AcceptClockReply = it.clock_accept(call).await;
    transfer_leader(ControllerRef) -> Done = it.quorum_transfer(call).await;
    get_authority(GetAuthorityRequest) -> AuthorityReply = it.authority_get(call).await;
    exchange_authority(Authority) -> AuthorityReply = it.authority_exchange(call).await;

    // Deprecated: see `former`.
    set_tag(SetTagRequest) -> Tag = it.tag_set(call).await;
    get_tag(GetTagRequest) -> Tag = it.tag_get(call).await;
    list_tags(ListRequest) -> ListTagsReply = it.tag_list(call).await;
    delete_tag(DeleteTagRequest) -> Done = it.tag_delete(call).await;
    create_template(Template) -> Template = it.template_create(call).await;
    list_templates(ListRequest) -> ListTemplatesReply = it.template_list(call).await;
    delete_template(NamedRef) -> Done = it.do_change("DeleteFlavor", call, operator::delete_flavor).await;
    arm_recovery(ArmRecoveryRequest) -> RecoveryStatus = it.recovery_arm(call).await;
    end_refounding(EndRefoundingRequest) -> RecoveryStatus = it.refounding_end(call).await;
}

#[cfg(test)]
mod tests;
