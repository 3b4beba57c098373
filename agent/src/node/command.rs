//! Everything that others may have a node do: the API for operators and nodes, and the threads that move files. The list is closed: who
//! has a [`Core`](crate::api::core::Core) asks questions that can change nothing of a node, or gives it one of these.
//!
//! Each runs on the core thread between two turns of gossip, blocks on nothing, and answers at once; what takes longer is a job whose end
//! comes through a channel in the answer. What follows from one is carried on before the next is begun.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use client::invited::Admission;
use client::types::{Adopt, Image, SubmitResponse};
use containers::shim::ExecId;
use fetch::registry::known::RegistryAccess;
use identity::rotation::{Ring, Stand};
use imagefs::ImageRecord;
use setup::upgrade::Order;
use storage::volumes::Owner;
use storage::volumes::mark::{Mark, Places};
use storage::volumes::retention::LastCopy;
use tokio::sync::{oneshot, watch};

use super::sessions::Answer;
use super::submit::Refusal;
use super::{AttachSession, Begun, ExecRequest, ExecSession, Node};
use crate::api::access::Deed;
use crate::moves::Copy;

/// One thing that a node is to do.
pub(crate) trait Command: Send + 'static {
    const NAME: &'static str;
    type Answer: Send + 'static;

    fn run(self, node: &mut Node) -> Self::Answer;
}

macro_rules! commands {
    ($node:ident: $($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* } -> $answer:ty = $run:expr;)*) => {
        $(
            $(#[$doc])*
            pub(crate) struct $name {
                $(pub(crate) $field: $type),*
            }

            impl Command for $name {
                const NAME: &'static str = stringify!($name);
                type Answer = $answer;

                fn run(self, $node: &mut Node) -> $answer {
                    let Self { $($field),* } = self;
                    $run
                }
            }
        )*

        /// The names of all commands.
        #[cfg(test)]
        pub(crate) const ALL: &[&str] = &[$(stringify!($name)),*];
    };
}

type Taken = Result<(SubmitResponse, oneshot::Receiver<()>), Refusal>;

commands! { node:
    /// Takes what an operator has signed into the map; with what that changes, for the audit log.
    Submit { record: gossip::Record } -> (Option<Deed>, Taken) = (node.deed(&record), node.submit(record));
    /// Says what a submission would change.
    Plan { body: Vec<u8> } -> Result<sched::Plan, String> = node.plan(&body);

    /// Takes a machine in that shows a ticket.
    Admit { ticket: String } -> Result<(Admission, oneshot::Receiver<()>), Refusal> = node.admit(&ticket);

    /// An image was imported into the store.
    Imported { image: ImageRecord } -> Result<Image, Refusal> = node.imported(image);
    /// The disk lacks so much for something that was refused.
    MakeRoom { bytes: u64 } -> () = node.make_room(bytes);
    /// Another node wants an image through this one.
    ImageForOthers { digest: String } -> Option<(ImageRecord, RegistryAccess)> = node.image_for_others(&digest);

    /// Takes over gossip keys that are on the disk.
    TakeKeys { ring: Ring } -> Result<Stand, Refusal> = node.keys_apply(ring);
    /// Cordons or drains the node, or ends that.
    SetAvailability { wish: String } -> Result<(), Refusal> = node.wish(&wish);
    /// Ends the machine; what comes through the channel is PID 1's refusal.
    EndMachine { power: String } -> Result<oneshot::Receiver<String>, Refusal> = node.power(&power);
    /// Ends maintenance.
    Retry {} -> Result<(), Refusal> = node.retry();
    /// Gives a machine in maintenance a name and credentials of its own.
    AdoptMachine { given: Adopt } -> Result<String, Refusal> = node.become_node(&given);
    /// Starts a boot image that is staged and verified.
    StartUpgrade { dir: PathBuf, order: Order, by: String } -> Result<(u64, oneshot::Receiver<String>), Refusal>
        = node.start_upgrade(dir, &order, &by);
    /// Writes down what somebody does with the machine.
    NoteMachine { message: String } -> () = node.event("machine", message);
    /// Remembers changes from now on, for who watches.
    Watch {} -> (String, watch::Receiver<u64>) = node.watch();

    /// Runs a program in a container.
    Exec { request: ExecRequest } -> Result<ExecSession, String> = node.exec(request);
    ExecKill { claim: String, exec: ExecId } -> () = node.exec_kill(&claim, exec);
    /// Asks for the streams of a container.
    Attach { namespace: String, pod: String, container: Option<String> } -> Result<(String, String, Answer<AttachSession>), String>
        = node.attach(&namespace, &pod, container.as_deref());
    CloseStdin { claim: String, container: String } -> () = node.close_stdin(&claim, &container);
    /// Asks for a connection to a port of a pod.
    Connect { namespace: String, pod: String, port: u16 } -> Result<Answer<OwnedFd>, String>
        = node.connect_to(&namespace, &pod, port);
    /// Asks a pod's shim how it is.
    LookAt { namespace: String, pod: String } -> Result<Option<Answer<()>>, String> = node.look_at(&namespace, &pod);

    /// Another node wants to hand over files, or a copy of them.
    ExpectFiles { owner: Owner, from: String, epoch: u64, copy: bool } -> Result<(Places, Arc<sched::Spec>), String>
        = node.expect_files(&owner, &from, epoch, copy);
    /// Files that came from elsewhere are the node's own.
    TakeFiles { owner: Owner, mark: Mark } -> () = node.files_taken(&owner, mark);
    /// Files are to go to another node.
    MoveFiles { owner: Owner, to: Option<String> } -> Result<String, String> = node.order_move(&owner, to.as_deref());
    CopyFiles { owner: Owner, copy: Copy } -> Result<(), String> = node.order_copy(&owner, copy);
    /// Files are to be deleted.
    GiveUpFiles { owner: Owner } -> Result<Places, String> = node.give_up_data(&owner);

    BeginMove { owner: Owner, to: String } -> Result<Begun, String> = node.begin_move(&owner, &to);
    /// How far a move is, for people.
    TellMove { owner: Owner, said: String } -> () = node.move_said(&owner, said);
    /// Ends a pod so that its files stand still.
    EndForMove { owner: Owner } -> oneshot::Receiver<()> = node.end_for_move(&owner);
    /// The mark on the disk says that another node has the files.
    HandOver { owner: Owner, to: String, epoch: u64 } -> () = node.handed_over(&owner, &to, epoch);
    EndMove { owner: Owner, result: Result<String, String> } -> () = node.end_move(&owner, result);
    /// The other node says that it has no such files.
    NotTaken { owner: Owner, to: String } -> () = node.not_taken(&owner, &to);
    /// An event of the monitor thread.
    Report { text: String } -> () = node.event("monitor", text);
    /// Old copies of these slots' files are kept here.
    FoundOld { owners: Vec<Owner> } -> () = node.found_old(owners);
    /// Runs the program that makes a volume ready to be copied.
    RunBeforeCopy { owner: Owner, volume: String, argv: Vec<String>, stdio: [OwnedFd; 3] } -> Result<ExecSession, String>
        = node.run_before_copy(&owner, &volume, argv, stdio);
    EndCopy { owner: Owner, volume: String, copied: Result<LastCopy, String>, result: Result<String, String> } -> () = {
        node.copied(&owner, &volume, copied);
        node.end_move(&owner, result);
    };
}
