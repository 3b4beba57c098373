//! A registry on loopback that passes pushed images on to the flock.
//!
//! ```text
//!  docker push localhost:5000/web:1 ─▶ blobs in a directory ─▶ manifest, imported
//!                                        ├▶ the layers that the connected node lacks
//!                                        └▶ the name `web:1`, signed by this operator
//! ```
//!
//! It runs here and not on the nodes because naming an image decides what runs, which takes an
//! operator's key, and because docker needs no certificate on loopback. Pulls are supported because
//! many clients verify a push by reading it back.

mod api;
mod content;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use imagefs::{Digest, ImageRecord, Store};
use tokio::net::TcpListener;

use crate::image::push::{Scratch, flock_architectures, read_all, upload_and_name};
use crate::image::remove_evicted_names;
use api::{Answer, Refusal, TaggedManifest};
use content::Content;
use ops_context::context::Context;

/// How often the names of evicted images are cleaned up.
const POLL_INTERVAL: Duration = Duration::from_secs(3_600);

/// What happens at the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// It accepts connections on this port of 127.0.0.1.
    Listening { port: u16 },
    /// An image was pushed and added to the flock. `sent_bytes` were new to the connected node.
    Image { reference: String, digest: Digest, sent_bytes: u64, size_bytes: u64 },
    /// Something other than an image was pushed, which only this registry keeps.
    Artifact { reference: String },
}

struct Server {
    observer: Box<dyn Fn(Event)>,
    context: Context,
    content: RefCell<Content>,
    store: Store,
    /// Serializes imports, because the layout has a single index.
    naming: tokio::sync::Mutex<()>,
    /// The time of the last cleanup of evicted images' names.
    last_cleanup: Cell<Option<Instant>>,
    _scratch: Scratch,
}

/// Listens until it is interrupted.
pub async fn serve(context: Context, port: u16, observer: Box<dyn Fn(Event)>) -> Result<()> {
    // Fail on a missing key now: no image can be named without it.
    context.operator()?;
    let scratch = Scratch::make()?;
    let content = Content::new(scratch.path().join("layout"))?;
    let store = Store::open(scratch.path().join("store"))?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await;
    let listener = listener.with_context(|| {
        format!("cannot listen on localhost:{port}: choose another port with --port")
    })?;
    let port = listener.local_addr()?.port();
    observer(Event::Listening { port });
    let server = Rc::new(Server {
        observer,
        context,
        content: RefCell::new(content),
        store,
        naming: tokio::sync::Mutex::default(),
        last_cleanup: Cell::default(),
        _scratch: scratch,
    });
    let connections = tokio::task::LocalSet::new();
    let accept = async {
        loop {
            let (stream, _) = listener.accept().await?;
            let server = server.clone();
            tokio::task::spawn_local(async move {
                let service = service_fn(|request| {
                    let server = server.clone();
                    async move { Ok::<_, Infallible>(server.answer(request).await) }
                });
                quelea_http::serve(stream, service, None).await;
            });
        }
    };
    let ended = async {
        tokio::select! {
            result = accept => result,
            signal = tokio::signal::ctrl_c() => signal,
        }
    };
    connections.run_until(ended).await.context("cannot accept connections")
}

impl Server {
    async fn answer(&self, request: Request<Incoming>) -> Answer {
        let (answer, pushed) = match api::serve(&self.content, request).await {
            Ok(answered) => answered,
            Err(refusal) => return refusal.answer(),
        };
        let Some(pushed) = pushed else { return answer };
        if let Err(error) = self.name(&pushed).await {
            self.context.note(format!("quelea: {error:#}"));
            return Refusal::new(StatusCode::BAD_REQUEST, "DENIED", format!("{error:#}")).answer();
        }
        self.content.borrow_mut().tag(&pushed.repository, &pushed.tag, pushed.digest);
        if let Err(error) = self.tidy().await {
            self.context.note(format!(
                "quelea: cannot delete old images from this machine's disk: {error}"
            ));
        }
        answer
    }

    /// Deletes the unpacked layers of images that can no longer be pulled from here.
    async fn tidy(&self) -> imagefs::Result<()> {
        // An image that is being imported has no tag yet.
        let _one = self.naming.lock().await;
        let kept = self.content.borrow().references();
        let all = self.store.list()?;
        let old: Vec<_> = all.iter().filter(|image| !kept.contains(&image.reference)).collect();
        if !old.is_empty() {
            for image in old {
                self.store.remove(&image.reference)?;
            }
            self.store.gc(&[])?;
        }
        Ok(())
    }

    /// Completes a push: the tagged manifest becomes an image of the flock.
    async fn name(&self, pushed: &TaggedManifest) -> Result<()> {
        let reference = imagefs::reference(&format!("{}:{}", pushed.repository, pushed.tag))?;
        if !self.content.borrow().is_image(&pushed.bytes) {
            (self.observer)(Event::Artifact { reference });
            return Ok(());
        }
        let _one = self.naming.lock().await;
        let layout = self.content.borrow().layout().to_owned();
        let index = serde_json::json!({ "schemaVersion": 2, "manifests": [{
            "mediaType": pushed.kind, "digest": pushed.digest, "size": pushed.bytes.len(),
            "annotations": { "org.opencontainers.image.ref.name": reference },
        }]});
        std::fs::write(layout.join("index.json"), index.to_string())?;
        let architectures = flock_architectures(&self.context).await;
        let (store, name, wanted) = (self.store.clone(), reference.clone(), architectures.clone());
        let read = move || read_all(&store, &layout, Some(&name), &wanted, &mut |_| {});
        let records =
            tokio::task::spawn_blocking(read).await.context("cannot import the pushed image")??;
        let all = records.iter().map(ImageRecord::size_bytes).sum();
        let image = ImageRecord::of_platforms(records, &pushed.digest, &architectures);
        let image = image.context("the manifest contains no image")?;
        let sent = upload_and_name(&self.context, &self.store, &image).await?;
        let due = self.last_cleanup.get().is_none_or(|at| at.elapsed() > POLL_INTERVAL);
        if due && let Err(error) = remove_evicted_names(&self.context).await {
            self.context
                .note(format!("quelea: cannot untag images that no node stores: {error:#}"));
        }
        self.last_cleanup.set(if due { Some(Instant::now()) } else { self.last_cleanup.get() });
        let digest = image.manifest_digest;
        (self.observer)(Event::Image { reference, digest, sent_bytes: sent, size_bytes: all });
        Ok(())
    }
}
