//! Binds each route of [`client::routes`] to its handler and its access check.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Router, middleware};
use client::ErrorCode;
use client::routes::{Access, Route};

use super::{
    access, apps, disks, events, files, images, invited, keys, lookup, machine, metrics, net,
    netboot, pod_list, pods, programs, pulls, records, relay, restore, shares, site_copies, usage,
    volumes, watch,
};
use crate::error::ApiError;
use crate::state::ServerState;

/// `None` for the routes that a node does not serve.
fn handler(route: Route) -> Option<MethodRouter<ServerState>> {
    let method = MethodFilter::try_from(route.method()).ok()?;
    Some(match route {
        Route::Apps => on(method, apps::list),
        Route::App => on(method, apps::app),
        Route::Why => on(method, apps::why),
        Route::AppHistory => on(method, records::history),
        Route::Watch => on(method, watch::watch),
        Route::Addresses => on(method, apps::addresses),
        Route::Records => on(method, records::list),
        Route::Submit => on(method, records::submit),
        Route::Plan => on(method, records::plan),
        Route::Offers => on(method, apps::offers),
        Route::CheckSpecs => on(method, apps::check),
        Route::Pods => on(method, pod_list::list),
        Route::Pod => on(method, pods::detail),
        Route::Logs => on(method, pods::logs),
        Route::Lookup => on(method, lookup::lookup),
        Route::EndedPods => on(method, pods::ended),
        Route::Exec => on(method, programs::exec_in),
        Route::Copy => on(method, programs::copy),
        Route::Attach => on(method, programs::attach),
        Route::Forward => on(method, programs::forward),
        Route::Images => on(method, images::list),
        Route::ImportImage => on(method, images::import),
        Route::ResolveImage => on(method, images::resolve),
        Route::VerifyImage => on(method, images::verify),
        Route::RestoreImage => on(method, restore::image),
        Route::RestoreBlob => on(method, restore::blob),
        Route::Blob => on(method, images::blob),
        Route::Pull => on(method, pulls::pull),
        Route::Volumes => on(method, volumes::list),
        Route::Volume => on(method, volumes::files_of),
        Route::DeleteVolume => on(method, volumes::remove),
        Route::PruneVolume => on(method, volumes::prune),
        Route::MoveVolume => on(method, volumes::move_on),
        Route::CopyVolume => on(method, volumes::copy),
        Route::ExportVolume => on(method, site_copies::export),
        Route::ImportVolume => on(method, site_copies::import),
        Route::RestoreVolume => on(method, volumes::restore),
        Route::NodeVolumes => on(method, volumes::only_on),
        Route::NamedVolumes => on(method, volumes::named::list),
        Route::PlaceVolumes => on(method, volumes::named::place),
        Route::TestClass => on(method, volumes::network::test),
        Route::CreateNetworkFiles => on(method, volumes::network::create),
        Route::DeleteNetworkFiles => on(method, volumes::network::delete),
        Route::CreateVolume => on(method, volumes::named::create),
        Route::ConvertVolume => on(method, volumes::replicated::convert),
        Route::RepairVolume => on(method, volumes::replicated::repair),
        Route::ReplicaDigests => on(method, volumes::replicated::digests),
        Route::ReplicaBlocks => on(method, volumes::replicated::used_blocks),
        Route::ReplicaMessage => on(method, volumes::replicated::message),
        Route::VolumeUsage => on(method, volumes::network::usage),
        Route::ExportTar | Route::ExportVolumeTar => on(method, volumes::tar::export),
        Route::ImportTar | Route::ImportVolumeTar => on(method, volumes::tar::import),
        Route::Backups => on(method, super::backups::list),
        Route::BackupObstacles => on(method, super::backups::obstacles),
        Route::AllSnapshots => on(method, super::backups::all_snapshots),
        Route::RepositoryKeys => on(method, super::backups::change_keys),
        Route::FlockSnapshots => on(method, super::backups::flock_snapshots),
        Route::VolumeSnapshots => on(method, super::backups::snapshots),
        Route::RestoreBackup => on(method, super::backups::restore),
        Route::InspectRepository => on(method, super::backups::inspect),
        Route::DownloadBackup => on(method, super::backups::download),
        Route::Nodes => on(method, machine::nodes),
        Route::Node => on(method, machine::node),
        Route::Status => on(method, machine::status),
        Route::Availability => on(method, machine::wish),
        Route::Power => on(method, machine::power),
        Route::Retry => on(method, machine::retry),
        Route::Console => on(method, machine::console),
        Route::AgentLog => on(method, machine::agent_log),
        Route::DebugNode => on(method, super::debug::node),
        Route::DebugPod => on(method, super::debug::pod),
        Route::Settings => on(method, super::settings::status),
        Route::CheckSettings => on(method, super::settings::check),
        Route::PeerStatus => on(method, machine::peer_status),
        Route::RecoverKeys => on(method, keys::recover),
        Route::Adopt => on(method, machine::adopt),
        Route::Upgrade => on(method, machine::upgrade),
        Route::MachineDetail => on(method, disks::detail),
        Route::MachineOrder => on(method, disks::order),
        Route::Rack => on(method, disks::rack),
        Route::SetRack => on(method, disks::set_rack),
        Route::Keys => on(method, keys::stand),
        Route::RotateKeys => on(method, keys::step),
        Route::Relay => on(method, relay::relay),
        Route::NetPeers => on(method, net::peers),
        Route::NetFlows => on(method, net::flows),
        Route::NetTrace => on(method, net::trace),
        Route::Sites => on(method, net::sites),
        Route::Ingress => on(method, net::ingress),
        Route::HostOwner => on(method, net::host_owner),
        Route::IngressAuthority => on(method, net::authority),
        Route::Events => on(method, events::list),
        Route::NamespaceEvents => on(method, metrics::events),
        Route::Timeline => on(method, events::timeline),
        Route::EventCopies => on(method, events::store_copies),
        Route::Alerts => on(method, events::alerts),
        Route::Notify => on(method, events::notify),
        Route::AuditLog => on(method, records::audit),
        Route::Namespaces => on(method, super::scheduling::namespaces),
        Route::Failover => on(method, super::scheduling::failover),
        Route::Rebalance => on(method, super::scheduling::rebalance),
        Route::MovePod => on(method, super::scheduling::move_pod),
        Route::Usage => on(method, usage::usage),
        Route::History => on(method, metrics::history),
        Route::Metrics => on(method, metrics::scrape),
        Route::MetricsTargets => on(method, metrics::targets),
        Route::Strangers => on(method, relay::strangers),
        Route::RelayToStranger => on(method, relay::stranger),
        Route::Netboot => on(method, netboot::open),
        Route::NetbootConnection => on(method, netboot::take),
        Route::JoinScript => on(method, invited::script),
        Route::JoinBinary => on(method, invited::quelead),
        Route::Join => on(method, invited::admit),
        Route::SecretKey => on(method, shares::share),
        Route::ExpectFiles => on(method, files::expect),
        Route::SendFiles => on(method, files::pass),
        Route::SendLastFiles => on(method, files::last),
        Route::TakeFiles => on(method, files::take),
        Route::KeepFiles => on(method, files::keep),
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
        let Some(handler) = handler(route) else { continue };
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
        let Some(handler) = handler(route) else { continue };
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
