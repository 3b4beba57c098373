//! Binds each route of [`client::routes`] to its handler and its access check.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Router, middleware};
use client::ErrorCode;
use client::routes::{Access, Route};
use quelea_http::BoxFuture;
use sched::spec::BuildFeature;

use super::{
    access, apps, disks, events, files, images, invited, keys, lookup, machine, metrics, net,
    net_check, netboot, pod_list, pods, programs, pulls, records, relay, restore, shares,
    site_copies, usage, volumes, watch,
};
use crate::error::ApiError;
use crate::features::{self, BootServer, Ingress, Storage};
use crate::state::ServerState;

/// One type for all handlers, so that axum's services are compiled once.
type BoxHandler = Arc<dyn Fn(Request, ServerState) -> BoxFuture<'static, Response> + Send + Sync>;

fn boxed<T>(
    handler: impl Handler<T, ServerState, Future = BoxFuture<'static, Response>>,
) -> BoxHandler {
    Arc::new(move |request, state| handler.clone().call(request, state))
}

/// Inlined, so that a build without the feature drops the handler.
#[inline(always)]
fn needs<T>(
    feature: BuildFeature,
    handler: impl Handler<T, ServerState, Future = BoxFuture<'static, Response>>,
) -> BoxHandler {
    if features::has(feature) { boxed(handler) } else { refuse(feature) }
}

fn refuse(feature: BuildFeature) -> BoxHandler {
    boxed(
        move |State(state): State<ServerState>| async move { features::refusal(&state.name, feature) },
    )
}

fn service(route: Route) -> Option<MethodRouter<ServerState>> {
    let (method, handler) = (MethodFilter::try_from(route.method()).ok()?, handler(route)?);
    Some(on(method, move |State(state): State<ServerState>, request: Request| {
        handler(request, state)
    }))
}

/// `None` for the routes that a node does not serve.
fn handler(route: Route) -> Option<BoxHandler> {
    Some(match route {
        Route::Apps => boxed(apps::list),
        Route::App => boxed(apps::app),
        Route::Why => boxed(apps::why),
        Route::AppHistory => boxed(records::history),
        Route::Releases => boxed(apps::releases),
        Route::Watch => boxed(watch::watch),
        Route::Addresses => boxed(apps::addresses),
        Route::Records => boxed(records::list),
        Route::Submit => boxed(records::submit),
        Route::Plan => boxed(records::plan),
        Route::Offers => boxed(apps::offers),
        Route::CheckSpecs => boxed(apps::check),
        Route::Pods => boxed(pod_list::list),
        Route::Pod => boxed(pods::detail),
        Route::Logs => boxed(pods::logs),
        Route::Lookup => boxed(lookup::lookup),
        Route::EndedPods => boxed(pods::ended),
        Route::Exec => boxed(programs::exec_in),
        Route::Copy => boxed(programs::copy),
        Route::Attach => boxed(programs::attach),
        Route::Forward => boxed(programs::forward),
        Route::Images => boxed(images::list),
        Route::ImportImage => boxed(images::import),
        Route::ResolveImage => boxed(images::resolve),
        Route::VerifyImage => boxed(images::verify),
        Route::RestoreImage => boxed(restore::image),
        Route::RestoreBlob => boxed(restore::blob),
        Route::AddContent => boxed(restore::content),
        Route::ContentBlob => boxed(restore::content_blob),
        Route::HostDatabases => boxed(volumes::writers::of_host_path),
        Route::ChangedFiles => boxed(volumes::writers::changed_files),
        Route::Blob => boxed(images::blob),
        Route::Pull => boxed(pulls::pull),
        Route::Volumes => boxed(volumes::list),
        Route::Volume => boxed(volumes::files_of),
        Route::DeleteVolume => boxed(volumes::remove),
        Route::PruneVolume => boxed(volumes::prune),
        Route::MoveVolume => needs(Storage, volumes::move_on),
        Route::CopyVolume => needs(Storage, volumes::copy::start),
        Route::ExportVolume => needs(Storage, site_copies::export),
        Route::ImportVolume => needs(Storage, site_copies::import),
        Route::RestoreVolume => needs(Storage, volumes::restore),
        Route::NodeVolumes => boxed(volumes::only_on),
        Route::NamedVolumes => boxed(volumes::named::list),
        Route::PlaceVolumes => boxed(volumes::named::place),
        Route::TestClass => needs(Storage, volumes::network::test),
        Route::CreateNetworkFiles => needs(Storage, volumes::network::create),
        Route::DeleteNetworkFiles => needs(Storage, volumes::network::delete),
        Route::CreateVolume => needs(Storage, volumes::named::create),
        Route::ConvertVolume => needs(Storage, volumes::replicated::convert),
        Route::RepairVolume => needs(Storage, volumes::replicated::repair),
        Route::ReplicaDigests => needs(Storage, volumes::replicated::digests),
        Route::ReplicaBlocks => needs(Storage, volumes::replicated::used_blocks),
        Route::ReplicaMessage => needs(Storage, volumes::replicated::message),
        Route::VolumeWriters => needs(Storage, volumes::writers::of_volume),
        Route::VolumeUsage => needs(Storage, volumes::network::usage),
        Route::ExportTar | Route::ExportVolumeTar => needs(Storage, volumes::tar::export),
        Route::ImportTar | Route::ImportVolumeTar => needs(Storage, volumes::tar::import),
        Route::Backups => boxed(super::backups::list),
        Route::BackupObstacles => needs(Storage, super::backups::obstacles),
        Route::AllSnapshots => needs(Storage, super::backups::all_snapshots),
        Route::RepositoryKeys => needs(Storage, super::backups::change_keys),
        Route::FlockSnapshots => needs(Storage, super::backups::flock_snapshots),
        Route::VolumeSnapshots => needs(Storage, super::backups::snapshots),
        Route::RestoreBackup => needs(Storage, super::backups::restore),
        Route::InspectRepository => needs(Storage, super::backups::inspect),
        Route::DownloadBackup => needs(Storage, super::backups::download),
        Route::Nodes => boxed(machine::nodes),
        Route::Node => boxed(machine::node),
        Route::Status => boxed(machine::status),
        Route::Availability => boxed(machine::wish),
        Route::Power => boxed(machine::power),
        Route::Retry => boxed(machine::retry),
        Route::Console => boxed(machine::console),
        Route::AgentLog => boxed(machine::agent_log),
        Route::DebugNode => boxed(super::debug::node),
        Route::DebugPod => boxed(super::debug::pod),
        Route::Settings => boxed(super::settings::status),
        Route::CheckSettings => boxed(super::settings::check),
        Route::PeerStatus => boxed(machine::peer_status),
        Route::RecoverKeys => boxed(keys::recover),
        Route::Adopt => boxed(machine::adopt),
        Route::Upgrade => boxed(machine::upgrade),
        Route::MachineDetail => boxed(disks::detail),
        Route::MachineOrder => boxed(disks::order),
        Route::Rack => boxed(disks::rack),
        Route::SetRack => boxed(disks::set_rack),
        Route::Keys => boxed(keys::stand),
        Route::RotateKeys => boxed(keys::step),
        Route::Relay => boxed(relay::relay),
        Route::NetPeers => boxed(net::peers),
        Route::NetCheck => boxed(net_check::check),
        Route::NetSeeds => boxed(net_check::contact),
        Route::NetFlows => boxed(net::flows),
        Route::NetTrace => boxed(net::trace),
        Route::Sites => boxed(net::sites),
        Route::Ingress => boxed(net::ingress),
        Route::HostOwner => boxed(net::host_owner),
        Route::IngressAuthority => needs(Ingress, net::authority),
        Route::Events => boxed(events::list),
        Route::NamespaceEvents => boxed(metrics::events),
        Route::Timeline => boxed(events::timeline),
        Route::EventCopies => boxed(events::store_copies),
        Route::Alerts => boxed(events::alerts),
        Route::Notify => boxed(events::notify),
        Route::AuditLog => boxed(records::audit),
        Route::Namespaces => boxed(super::scheduling::namespaces),
        Route::Failover => boxed(super::scheduling::failover),
        Route::RackFailover => boxed(super::scheduling::rack_failover),
        Route::Rebalance => boxed(super::scheduling::rebalance),
        Route::MovePod => boxed(super::scheduling::move_pod),
        Route::Usage => boxed(usage::usage),
        Route::History => boxed(metrics::history),
        Route::Metrics => boxed(metrics::scrape),
        Route::MetricsTargets => boxed(metrics::targets),
        Route::Strangers => boxed(relay::strangers),
        Route::RelayToStranger => boxed(relay::stranger),
        Route::Netboot => needs(BootServer, netboot::open),
        Route::NetbootConnection => needs(BootServer, netboot::take),
        Route::JoinScript => boxed(invited::script),
        Route::JoinBinary => boxed(invited::quelead),
        Route::Join => boxed(invited::admit),
        Route::SecretKey => boxed(shares::share),
        Route::ExpectFiles => needs(Storage, files::expect),
        Route::SendFiles => needs(Storage, files::pass),
        Route::SendLastFiles => needs(Storage, files::last),
        Route::TakeFiles => needs(Storage, files::take),
        Route::KeepFiles => needs(Storage, files::keep),
        Route::StrangerCard | Route::AdoptStranger | Route::UnlockDisk => return None,
    })
}

/// The API for nodes, operators and root.
pub(crate) fn members(state: ServerState) -> Router {
    guarded(state, Route::ALL)
}

/// The API of the connections that carry votes.
pub(super) fn voters(state: ServerState) -> Router {
    guarded(state, &[Route::ReplicaMessage, Route::ReplicaBlocks, Route::ReplicaDigests])
}

fn guarded(state: ServerState, routes: &[Route]) -> Router {
    let mut router = Router::new();
    for &route in routes.iter().filter(|route| route.access() != Access::Invite) {
        let Some(handler) = service(route) else { continue };
        let guard = middleware::from_fn_with_state((state.clone(), route), access::guard);
        router = router.route(route.pattern(), handler.route_layer(guard));
    }
    router
        .fallback(|request: Request| async move { no_such_route(&request) })
        .method_not_allowed_fallback(|request: Request| async move {
            (StatusCode::METHOD_NOT_ALLOWED, no_such_route(&request))
        })
        .with_state(state)
}

/// Released clients recognise this error by its last words.
fn no_such_route(request: &Request) -> ApiError {
    let (method, path) = (request.method(), request.uri().path());
    ApiError(ErrorCode::NoSuchRoute, format!("unknown API route {method} {path}: no such call"))
}

/// The API for callers without a certificate. Each handler checks the invite.
pub(super) fn invitees(state: ServerState) -> Router {
    let mut router = Router::new();
    for &route in Route::ALL.iter().filter(|route| route.access() == Access::Invite) {
        let Some(handler) = service(route) else { continue };
        router = router.route(route.pattern(), handler);
    }
    let unknown = || async {
        ApiError(
            ErrorCode::Forbidden,
            "a client certificate of this flock is required, except to join with an invite".into(),
        )
    };
    router.fallback(unknown).with_state(state)
}
