//! `quelea registry serve`: takes what `docker push` sends, on this machine's loopback, and gives it to the flock.
//!
//! ```text
//!  docker push localhost:5000/web:1 ─▶ blobs in a directory ─▶ manifest: read as `quelea image push` reads it
//!                                                                ├▶ the layers that the node asked lacks
//!                                                                └▶ the name `web:1`, signed by this operator
//! ```
//!
//! It is here and not on the nodes since whoever names an image decides what runs, and that takes an operator's key; and docker asks for
//! no certificate on the loopback. Clients read back what they pushed: many check it so.

mod api;
mod content;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io::Write as _;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use imagefs::{ImageRecord, Store};
use tokio::net::TcpListener;

use crate::cmd::image::forget_gone;
use crate::cmd::image::push::{Scratch, give, of_flock, read_all};
use crate::context::Context;
use crate::output;
use api::{Answer, Pushed, Refusal};
use content::Content;

/// Between two looks for names whose images are gone.
const LOOK_EVERY: Duration = Duration::from_secs(3_600);

struct Hub {
    context: Context,
    content: RefCell<Content>,
    store: Store,
    /// One image after the other: the layout has one index.
    naming: tokio::sync::Mutex<()>,
    /// When names were last looked through whose images are gone.
    looked: Cell<Option<Instant>>,
    _scratch: Scratch,
}

/// Listens until it is interrupted.
pub(crate) async fn serve(context: Context, port: u16) -> Result<()> {
    // Asked for first: nothing can be named without it.
    context.operator()?;
    let scratch = Scratch::make()?;
    let content = Content::new(scratch.path().join("layout"))?;
    let store = Store::open(scratch.path().join("store"))?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await;
    let listener = listener.with_context(|| {
        format!("cannot listen at localhost:{port}: give another port by --port")
    })?;
    let port = listener.local_addr()?.port();
    println!("push images to localhost:{port}/NAME:TAG; Ctrl-C ends this");
    std::io::stdout().flush()?;
    let hub = Rc::new(Hub {
        context,
        content: RefCell::new(content),
        store,
        naming: tokio::sync::Mutex::default(),
        looked: Cell::default(),
        _scratch: scratch,
    });
    let connections = tokio::task::LocalSet::new();
    let accept = async {
        loop {
            let (stream, _) = listener.accept().await?;
            let hub = hub.clone();
            tokio::task::spawn_local(async move {
                let service = service_fn(|request| {
                    let hub = hub.clone();
                    async move { Ok::<_, Infallible>(hub.answer(request).await) }
                });
                let http = hyper::server::conn::http1::Builder::new();
                // A client that goes away in the middle comes again.
                let _ = http.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    };
    let ended = async {
        tokio::select! {
            result = accept => result,
            signal = tokio::signal::ctrl_c() => signal,
        }
    };
    connections.run_until(ended).await.context("cannot listen any more")
}

impl Hub {
    async fn answer(&self, request: Request<Incoming>) -> Answer {
        let (answer, pushed) = match api::serve(&self.content, request).await {
            Ok(answered) => answered,
            Err(refusal) => return refusal.answer(),
        };
        let Some(pushed) = pushed else { return answer };
        if let Err(error) = self.name(&pushed).await {
            eprintln!("quelea: {error:#}");
            return Refusal::new(StatusCode::BAD_REQUEST, "DENIED", format!("{error:#}")).answer();
        }
        self.content.borrow_mut().tag(&pushed.repository, &pushed.tag, pushed.digest);
        if let Err(error) = self.tidy().await {
            eprintln!("quelea: old images stay on this machine's disk: {error}");
        }
        answer
    }

    /// Unpacked layers that no image has any more which can be read back.
    async fn tidy(&self) -> imagefs::Result<()> {
        // One that is just read has no tag yet.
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

    /// The end of a push: what got a tag becomes an image of the flock.
    async fn name(&self, pushed: &Pushed) -> Result<()> {
        let reference = imagefs::reference(&format!("{}:{}", pushed.repository, pushed.tag))?;
        if !self.content.borrow().is_image(&pushed.bytes) {
            println!("{reference} is no image: it can be pulled from here until this ends");
            return Ok(());
        }
        let _one = self.naming.lock().await;
        let layout = self.content.borrow().layout().to_owned();
        let index = serde_json::json!({ "schemaVersion": 2, "manifests": [{
            "mediaType": pushed.kind, "digest": pushed.digest, "size": pushed.bytes.len(),
            "annotations": { "org.opencontainers.image.ref.name": reference },
        }]});
        std::fs::write(layout.join("index.json"), index.to_string())?;
        let architectures = of_flock(&self.context).await;
        let (store, name, wanted) = (self.store.clone(), reference.clone(), architectures.clone());
        let read = move || read_all(&store, &layout, Some(&name), &wanted, &mut |_| {});
        let records = tokio::task::spawn_blocking(read).await.context("the reader ended")??;
        let all = records.iter().map(ImageRecord::size_bytes).sum();
        let image = ImageRecord::of_platforms(records, &pushed.digest, &architectures);
        let image = image.context("it has no image")?;
        let sent = give(&self.context, &self.store, &image).await?;
        let due = self.looked.get().is_none_or(|at| at.elapsed() > LOOK_EVERY);
        if due && let Err(error) = forget_gone(&self.context).await {
            eprintln!("quelea: names of images that are gone stay: {error:#}");
        }
        self.looked.set(if due { Some(Instant::now()) } else { self.looked.get() });
        let (sent, all) = (output::bytes(sent), output::bytes(all));
        println!("{reference} {}: {sent} of {all} sent", image.manifest_digest);
        Ok(())
    }
}
