//! The operations that a script can contain. Each returns `Some` if it has succeeded.
//!
//! The table names the requests that each operation generates. [`Kind::of`] matches them exhaustively, so a new request
//! does not compile until it has an operation or an exemption.

pub(super) mod apps;
pub(super) mod backups;
pub(super) mod images;
pub(super) mod members;
pub(super) mod nodes;
pub(super) mod secrets;
pub(super) mod services;
pub(super) mod settings;
pub(super) mod states;
pub(super) mod tokens;
pub(super) mod traffic;
pub(super) mod volumes;
pub(super) mod work;

use futures::future::BoxFuture;

use narun_engine::input::Request;
use narun_engine::snapshots;
use narun_engine::transfers::TransferRequest;

use super::script::Area;
use super::user::User;

pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) area: Area,
    /// How likely it is, relative to the others. Worlds seldom leave out an operation of weight 10 or more.
    pub(super) weight: u32,
    pub(super) run: fn(User) -> BoxFuture<'static, Option<()>>,
}

impl Operation {
    pub(super) fn named(name: &str) -> &'static Self {
        OPERATIONS.iter().find(|it| it.name == name).unwrap_or_else(|| panic!("no operation is named `{name}`"))
    }
}

macro_rules! operations {
    (
        generated { $($area:ident $weight:literal $module:ident::$function:ident [$($request:ident),*];)* }
        exempt { $($exempt:ident $reason:literal;)* }
    ) => {
        pub(super) const OPERATIONS: &[Operation] = &[$(Operation {
            name: concat!(stringify!($module), "::", stringify!($function)),
            area: Area::$area,
            weight: $weight,
            run: |user| Box::pin($module::$function(user)),
        },)*];

        /// The variants of [`Request`].
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(super) enum Kind {
            $($($request,)*)*
            $(#[doc = $reason] $exempt,)*
        }

        impl Kind {
            pub(super) const GENERATED: &[Self] = &[$($(Self::$request,)*)*];
            const EXEMPT: &[Self] = &[$(Self::$exempt,)*];

            pub(super) fn of(request: &Request) -> Self {
                match request {
                    $($(Request::$request { .. } => Self::$request,)*)*
                    $(Request::$exempt { .. } => Self::$exempt,)*
                }
            }

            pub(super) fn name(self) -> &'static str {
                match self {
                    $($(Self::$request => stringify!($request),)*)*
                    $(Self::$exempt => stringify!($exempt),)*
                }
            }
        }
    };
}

const _: () = assert!(Kind::EXEMPT.len() <= 10, "generate a request instead of exempting it");

operations! {
    generated {
        // Any user may have a name or a token.
        Workers 20 services::deploy_worker [Deploy, ByUser];
        Traffic 20 services::deploy_web [];
        Volumes 10 services::deploy_database [];
        Schedules 10 services::deploy_schedule [];
        Services 3 services::scale [Scale];
        Services 2 services::stop [Stop];
        Services 4 services::start [Start];
        Services 3 services::restart [Restart];
        Services 1 services::restart_instance [RestartInstance];
        Services 1 services::reload [Reload];
        Services 4 services::roll_back [RollBack];
        Services 2 services::delete [Delete];
        Services 2 services::restore [Restore];
        Services 1 services::rebalance [Rebalance];
        Services 1 services::exec [Authorize, Exec];
        Services 1 services::forward [FindPort];
        Services 1 services::ask_impact [Impact];
        Services 1 services::status [Problems];
        Services 1 services::prepare_builds [PrepareBuilds];
        Schedules 3 services::suspend [Suspend];
        Schedules 1 services::cancel_runs [StopWithRuns];
        Schedules 2 services::run_now [OwnRuns];

        Apps 25 apps::up [Up, StageSecret];
        Apps 4 apps::roll_back [RollBackApp];
        Apps 1 apps::down [DeleteApp];

        Volumes 5 volumes::transfer [Transfer];
        Volumes 1 volumes::delete [DeleteVolumes];
        Volumes 1 volumes::undelete [UndeleteVolumes];
        Volumes 3 backups::take_snapshot [Snapshots];
        Volumes 1 backups::delete_snapshot [];
        Buckets 1 backups::add_bucket [BackupTargets];
        Buckets 1 backups::delete_bucket [];

        Traffic 1 traffic::set_maintenance [SetMaintenance];
        Traffic 1 traffic::route_api [SetApiRoute];
        Certificates 2 traffic::set_certificate [];
        Certificates 2 traffic::renew_certificate [RenewCertificate];
        Certificates 2 traffic::change_acme [ChangeAcme];
        Certificates 1 traffic::rotate_certificates [RotateCertificates];

        Secrets 5 secrets::set [SealFor, PutSecret];
        Secrets 2 secrets::restrict [ChangeSecret];
        Secrets 1 secrets::rotate [RenewSecret];
        Secrets 1 secrets::ask_for [AskForSecret];
        Secrets 2 secrets::delete [DeleteSecret];
        Secrets 3 secrets::add_file [PutFile];
        Secrets 1 secrets::delete_file [DeleteFile];

        Images 2 images::load [Images];
        Images 2 images::collect_garbage [References, Release];
        Services 3 images::clean_store [CleanStore];

        Work 2 work::deploy_workflow [CheckWorkflow, PutWorkflow];
        Work 1 work::pause_workflow [PauseWorkflow];
        Work 1 work::delete_workflow [DeleteWorkflow];
        Work 15 work::start [StartWorkflow];
        Work 10 work::decide [];
        Work 5 work::retry [RetryWorkflow];
        Work 1 work::cancel [];
        Work 10 work::submit_job [PrepareJob, WhyWaits];
        Work 4 work::run_one_off [PrepareOneOff];
        Work 1 work::pause_queue [];

        States 20 states::apply [States];
        States 3 states::unlock [];
        States 3 states::clean_store [];

        Tokens 2 tokens::create [CreateToken, ByToken];
        Tokens 1 tokens::revoke [RevokeToken];
        Tokens 1 tokens::put_rule [PutTokenRule];
        Tokens 1 tokens::delete_rule [DeleteTokenRule];

        Settings 3 settings::change [Settings];
        Settings 1 settings::add_target [Notify];
        Settings 1 settings::audit [PublishAudit];

        Nodes 4 nodes::drain [DrainNode];
        Nodes 4 nodes::uncordon [UncordonNode];
        Nodes 2 nodes::label [LabelNode];
        Nodes 1 nodes::set_address [AddressNode];
        Nodes 1 nodes::set_ingress [SetIngress];
        Nodes 2 nodes::reboot [DrainForShutdown, End];
        Upgrades 10 nodes::upgrade [Upgrades];

        Members 10 members::join [CreateTicket, Admit];
        Members 10 members::leave [Leave];
        Members 4 members::remove [RemoveNode];
        Members 1 members::revoke_ticket [RevokeTicket];
        Members 1 members::prove [Prove, MembershipProof];
    }
    exempt {
        IdentifyStep "It needs a `deploy` step, which runs the CLI.";
    }
}

/// The name of the object that a request is about, or an empty string.
pub(super) fn subject_of(request: &Request) -> String {
    match request {
        Request::Deploy(deploy) => deploy.spec.name.to_string(),
        Request::PrepareJob(job) => job.spec.name.to_string(),
        Request::PrepareOneOff(new) => new.service.to_string(),
        Request::Up(up) => up.app.to_string(),
        Request::RollBackApp(rollback) => rollback.app.to_string(),
        Request::DeleteApp { app, .. } => app.to_string(),
        Request::Delete { service: name, .. }
        | Request::Restore { service: name, .. }
        | Request::RollBack { service: name, .. }
        | Request::Scale { service: name, .. }
        | Request::Stop { service: name }
        | Request::StopWithRuns { service: name }
        | Request::Start { service: name }
        | Request::Restart { service: name }
        | Request::Reload { service: name }
        | Request::Suspend { service: name, .. }
        | Request::SetMaintenance { service: name, .. } => name.to_string(),
        Request::PutWorkflow { name, .. } | Request::PauseWorkflow { name, .. } | Request::DeleteWorkflow { name } => {
            name.to_string()
        }
        Request::RestartInstance(instance) => instance.service.to_string(),
        Request::StartWorkflow(start) => start.name.to_string(),
        Request::DeleteVolumes { which, .. } | Request::UndeleteVolumes(which) => which.service.to_string(),
        Request::Snapshots(snapshots::Request::Take(take)) => take.which.service.to_string(),
        Request::Transfer(transfer) => match &**transfer {
            TransferRequest::Restore { places, .. } | TransferRequest::Move { places, .. } => {
                places.instance.service.to_string()
            }
            TransferRequest::Await(instance) | TransferRequest::Cancel(instance) => instance.service.to_string(),
            TransferRequest::Authorize(_) | TransferRequest::List => String::new(),
        },
        Request::SealFor(new) | Request::ChangeSecret(new) => new.name.to_string(),
        Request::PutSecret(sealed) | Request::StageSecret { sealed, .. } => sealed.new.name.to_string(),
        Request::DeleteSecret { name, .. } | Request::RenewSecret { name } => name.to_string(),
        Request::PutFile(file) => file.name.to_string(),
        Request::DeleteFile { name, .. } => name.to_string(),
        Request::DrainNode { node }
        | Request::UncordonNode { node }
        | Request::LabelNode { node, .. }
        | Request::RemoveNode { node, .. } => node.to_string(),
        _ => String::new(),
    }
}
