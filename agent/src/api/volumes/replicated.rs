//! Replicated volumes: conversions, repairs, and the requests among their members.

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Json;
use client::ErrorCode;
use client::types::{Conversion, ConvertVolume};
use events::Event;
use identity::tls::Caller;
use replication::register::Body as MessageBody;
use replication::{Layout, Member};
use sched::Owner;
use storage::volumes::mark::{Mark, Places};
use storage::volumes::retention;
use storage::volumes::source::Stream;
use volume_steps::node::admission::check_invitation;
use volume_steps::node::convert::{self as steps, Converter, Obstacle};

use super::lock::detached;
use crate::api::files::named;
use crate::body::{json_body, small_body};
use crate::boxed::blocking;
use crate::error::{Answer, ApiError};
use crate::node::Cluster;
use crate::node::command::{BeginConversion, Report};
use crate::replicas::Envelope;
use crate::state::ServerState;
use crate::volume::{self, Volume};

pub(in crate::api) async fn message(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Path(set): Path<String>,
    body: Body,
) -> Result<(), ApiError> {
    let Caller::Node(peer) = caller else {
        return Err(ApiError(ErrorCode::Forbidden, "permission denied: only nodes vote".into()));
    };
    let invalid = |reason: &dyn std::fmt::Display| ApiError::new(ErrorCode::InvalidRequest, reason);
    let set: u64 = set.parse().map_err(|error| invalid(&error))?;
    let envelope = Envelope::decode(&small_body(body).await?).map_err(|error| invalid(&error))?;
    let invitation = envelope.message.as_ref().filter(|it| it.body == MessageBody::Invite);
    let Some(invitation) = invitation else {
        shared.replicas.deliver(set, &peer.name, &envelope);
        return Ok(());
    };
    if invitation.layout.primary.member.node != peer.name {
        return Err(invalid(&"the invitation is not from the primary of its layout"));
    }
    let (owner, sender) = (envelope.owner(), peer.name.clone());
    let check = move |cluster: &Cluster| check_invitation(&cluster.sched, owner, set, &sender);
    let epoch = shared.core.read(check).await??;
    if shared.replicas.deliver(set, &peer.name, &envelope) {
        return Ok(());
    }
    let joined = blocking(move || {
        shared.replicas.join(set, epoch, &envelope)?;
        Ok(shared.replicas.deliver(set, &peer.name, &envelope))
    });
    joined
        .await?
        .map(drop)
        .map_err(|error: std::io::Error| ApiError::new(ErrorCode::Internal, error))
}

/// This node's copy, if the caller has the other one.
async fn copy_for(
    shared: ServerState,
    caller: Caller,
    set: &str,
    must_lead: bool,
) -> Result<drbd::Stack, ApiError> {
    let denied = || {
        ApiError::new(
            ErrorCode::Forbidden,
            "permission denied: only the volume's other copy may ask",
        )
    };
    let (Caller::Node(peer), Ok(set)) = (caller, set.parse()) else { return Err(denied()) };
    let is_peer = move |layout: &Layout, me: &Member| {
        layout.copy_of(me).and(layout.peer_of(me)).is_some_and(|it| it.member.node == peer.name)
            && (!must_lead || layout.primary.member == *me)
    };
    blocking(move || shared.replicas.copy_if(set, &is_peer)).await?.ok_or_else(denied)
}

pub(in crate::api) async fn used_blocks(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Path(set): Path<String>,
) -> Answer<drbd::UsedBlocks> {
    let mut copy = copy_for(shared, caller, &set, true).await?;
    let used = blocking(move || copy.used_blocks()).await?;
    used.map(Json).map_err(|error| ApiError::new(ErrorCode::Conflict, error))
}

pub(in crate::api) async fn digests(
    State(shared): State<ServerState>,
    Extension(caller): Extension<Caller>,
    Path((set, at)): Path<(String, String)>,
) -> Answer<drbd::Digests> {
    let mut copy = copy_for(shared, caller, &set, false).await?;
    let at = at.parse::<u64>().map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
    let digests = blocking(move || copy.digests(at)).await?;
    digests.map(Json).map_err(|error| ApiError::new(ErrorCode::Conflict, error))
}

pub(in crate::api) async fn repair(
    State(shared): State<ServerState>,
    Path((namespace, name)): Path<(String, String)>,
) -> Answer<String> {
    let owner = named(namespace, name)?;
    let prefix = format!("node {} cannot repair volume {owner}", shared.name);
    let refused = |cause: String| ApiError(ErrorCode::Conflict, format!("{prefix}: {cause}"));
    let find = move |cluster: &Cluster| {
        cluster.sched.volume_record(&owner).filter(|it| it.is_replicated()).map(|it| it.replica_set)
    };
    let set = shared.core.read(find).await?;
    let set = set.ok_or_else(|| refused(Obstacle::NotReplicated.to_string()))?;
    let program = crate::machine::orders::fsck(&shared).await.map_err(|error| refused(error.1))?;
    let output = blocking(move || shared.replicas.repair(set, &program)).await?;
    output.map(Json).map_err(|error| refused(error.to_string()))
}

pub(in crate::api) async fn convert(
    State(shared): State<ServerState>,
    Extension(grants): Extension<records::Grants>,
    Path((namespace, name)): Path<(String, String)>,
    body: Body,
) -> Answer<Conversion> {
    let (owner, ConvertVolume { replicated_bytes }) =
        (named(namespace, name)?, json_body(body).await?);
    super::check_restore_quota(&shared, &owner, &grants).await?;
    let converted = detached(async move {
        let shared = ServerState { core: shared.core.patient(), ..shared };
        let conversion = steps::convert(&shared, &owner, replicated_bytes).await?;
        if conversion.replica_set != 0 {
            let event = Event::VolumeConverted { volume: owner.to_string(), replicas: 2 };
            shared.core.command(Report { about: "volume", event }).await?;
        }
        Ok(conversion)
    });
    converted.await.map(Json)
}

fn refusal(owner: &Owner, node: &str, cause: &dyn std::fmt::Display) -> ApiError {
    ApiError(ErrorCode::Conflict, format!("node {node} cannot convert volume {owner}: {cause}"))
}

impl Converter for ServerState {
    async fn obstacle(
        &self,
        owner: &Owner,
        replicates: bool,
    ) -> Result<Option<Obstacle>, ApiError> {
        let owner = owner.clone();
        self.core.read(move |cluster: &Cluster| steps::obstacle(cluster, &owner, replicates)).await
    }

    async fn replicate(&self, owner: &Owner, epoch: u64, bytes: u64) -> Result<u64, ApiError> {
        self.core
            .command(BeginConversion { owner: owner.clone(), epoch, replicates: true })
            .await?;
        let from = Places::of(&self.state, owner).home().join(&owner.app);
        let (all, own) = (self.replicas.clone(), owner.clone());
        let set = blocking(move || all.replicate((&own, epoch), &from, bytes)).await?;
        set.map_err(|error| refusal(owner, &self.name, &error))
    }

    async fn unreplicate(&self, owner: &Owner, epoch: u64) -> Result<Mark, ApiError> {
        self.core
            .command(BeginConversion { owner: owner.clone(), epoch, replicates: false })
            .await?;
        let own = owner.clone();
        let from_epoch = self.core.read(move |it: &Cluster| it.sched.signed_epoch(&own)).await?;
        let conversion = retention::Conversion { from_epoch, epoch, node: self.name.to_string() };
        to_directory(self, owner, conversion)
            .await
            .map_err(|error| refusal(owner, &self.name, &error))
    }
}

async fn to_directory(
    shared: &ServerState,
    owner: &Owner,
    conversion: retention::Conversion,
) -> Result<Mark, volume::Error> {
    let volume = Volume::open(&shared.core, &shared.opener, owner).await?;
    let view = volume.read(None, false).await?;
    let staging = volume::staging(shared, owner, volume.names()).await?;
    let copied = blocking(move || {
        view.source(None).copy_into(Stream::LastPass, staging.dir())?;
        staging.install_converted(&volume.owner, conversion)
    });
    Ok(copied.await??)
}
