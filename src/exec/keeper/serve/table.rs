//! The keeper's table of runs: handles their start, output and exit. Shell.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sys::epoll::{Epoll, EpollEvent};

use narun_core::ids::{InstanceId, RunId};
use narun_core::layout::Layout;
use narun_core::plan::LaunchPlan;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::terminal::Size;

use super::{ECHO_HELD, HANDED_GRACE, INSTANCES_MAX, Keeper, NOTIFIED_AFTER, RETELL_EVERY, Token};
use crate::keeper::instance::{Instance, Part, StateChange};
use crate::keeper::message::{Event, VERSION_0_12};
use crate::keeper::node::Node;
use crate::keeper::redaction::Redaction;
use crate::keeper::spawn::{Exec, Grouping};
use crate::logs::deferred;
use crate::logs::frame::Stream;
use crate::logs::happened::Happened;
use crate::logs::writer::{LaterVersion, LogWriter};
use crate::{checks, terminal};

/// The response to a failed launch or check.
fn not_started(run: RunId, is_check: bool, error: String) -> Event {
    if is_check { Event::Checked { run, error: Some(error), ended: None } } else { Event::LaunchFailed { run, error } }
}

impl Keeper {
    pub(super) fn launch(&mut self, mut plan: LaunchPlan) {
        let run = plan.run;
        let is_check = plan.check.is_some();
        if is_check && self.instances.contains_key(&run) {
            // A duplicate request. The response is sent when the check finishes.
            return;
        }
        if let Some(instance) = self.instances.get(&run) {
            // A duplicate request. Respond from the table, or later when the start completes.
            let (launched, over, enforced) = (instance.launched(), instance.over(), instance.enforced().clone());
            let report = instance.left_behind().cloned();
            if let Some((pid, at)) = launched {
                self.tell(Event::Launched { run, pid, at, enforced });
            }
            if let Some(ended) = over {
                self.tell(Event::Exited { run, ended, report });
            }
            return;
        }
        if let Some(check) = &mut plan.check
            && let Some(refresh) = &mut check.refresh
        {
            let running = self.instances.get_mut(&refresh.run);
            let Some((running, (pid, _))) = running.and_then(|one| one.launched().map(|launched| (one, launched)))
            else {
                return self.tell(not_started(run, true, "the instance is no longer running".to_owned()));
            };
            refresh.pid = Some(pid);
            // Redact the new secrets before the program can print them.
            running.hide(&plan);
        }
        let mut probed_until = None;
        if let Some(probe) = plan.check.as_mut().and_then(|check| check.probe.as_mut()) {
            let running = self.instances.get(&probe.run);
            let Some((running, (pid, _))) = running.and_then(|one| one.launched().map(|launched| (one, launched)))
            else {
                return self.tell(not_started(run, true, "the instance is no longer running".to_owned()));
            };
            if probe.command.is_empty() {
                let error = running.wrong(probe);
                // The node judges the result by the deadlines that the program has requested.
                self.report_notification(probe.run);
                return self.tell(Event::Checked { run, error, ended: None });
            }
            probe.pid = Some(pid);
            let until = || Instant::now() + Duration::from_millis(probe.within_ms);
            probed_until = (!probe.is_handed).then(until);
        }
        if !is_check || plan.is_handed() {
            self.break_freeze(&plan.instance, "a process of the instance was started during the freeze");
        }
        let check = is_check.then(|| plan.clone());
        if let Err(error) = self.try_launch(plan) {
            if let Some(plan) = &check {
                checks::clean_up(plan);
            }
            return self.tell(not_started(run, is_check, error.to_string()));
        }
        self.kills.extend(probed_until.map(|until| (until, run)));
    }

    pub(super) fn try_launch(&mut self, plan: LaunchPlan) -> Result<(), ShellError> {
        if self.ending_by.is_some() {
            return Err(temporary!("the keeper is shutting down"));
        }
        if self.instances.len() >= INSTANCES_MAX && plan.check.is_none() {
            return Err(temporary!("this host has reached the limit of {INSTANCES_MAX} instances"));
        }
        let log_dir = plan.log_dir.clone();
        if plan.lease_until.is_some_and(|until| until <= super::boot_clock()) {
            return Err(temporary!("its lease expired before it could start"));
        }
        if plan.start_by.is_some_and(|until| until <= super::boot_clock()) {
            return Err(temporary!("the keeper did not respond in time to start it"));
        }
        crate::logs::mark_if_unredacted(&plan)?;
        if plan.check.is_none() && self.release(&plan) {
            return Ok(());
        }
        let network = self.setup.networks.request(&plan)?;
        self.open_log(&plan.instance, &log_dir).map_err(ShellError::temporary)?;
        self.next_number += 1;
        let number = self.next_number;
        let own = match plan.sockets.is_empty() {
            true => Vec::new(),
            false => {
                let of_service =
                    self.instances.values().filter(|one| one.plan().instance.service == plan.instance.service);
                let here = of_service.filter(|one| one.is_alive()).flat_map(Instance::processes);
                here.chain(self.foreign.processes(&plan.instance.service)).collect()
            }
        };
        let beside = plan.probe().and_then(|probe| self.instances.get(&probe.run));
        let redaction = Redaction::of(&plan, beside.map(Instance::redaction));
        match Instance::start(plan, Exec::Immediate, redaction, number, &own, network, &mut self.setup.context) {
            Ok(instance) => self.add(instance),
            Err(error) => {
                self.close_log(&log_dir);
                return Err(ShellError::temporary(error));
            }
        }
        Ok(())
    }

    /// Enters a starting run in the table. Its log must be open.
    pub(super) fn add(&mut self, mut instance: Instance) {
        let (run, number) = (instance.plan().run, instance.number());
        for part in Part::ALL {
            Self::wait_on(&self.epoll, &instance, number, part);
        }
        let handed = instance.take_handed();
        if !handed.is_empty() {
            self.tell_with(Event::Handed { run }, handed);
        }
        self.leases.extend(instance.plan().lease_until.map(|until| (run, until)));
        self.numbers.insert(number, run);
        self.children.insert(instance.child(), run);
        self.instances.insert(run, instance);
    }

    fn wait_on(epoll: &Epoll, instance: &Instance, number: u64, part: Part) {
        let token = Token::Instance(number, part).number();
        if let Some(fd) = instance.part(part)
            && let Err(error) = epoll.add(fd, EpollEvent::new(part.interest(), token))
        {
            // Out of kernel memory or watches (epoll(7)). The run's exit is still noticed, and its pipes are drained
            // then.
            tracing::error!(instance = %instance.plan().instance, ?part, %error, "cannot poll a file descriptor");
        }
    }

    pub(super) fn open_log(&mut self, instance: &InstanceId, dir: &PathBuf) -> Result<(), LaterVersion> {
        if let Some((_, users)) = self.logs.get_mut(dir) {
            *users += 1;
            return Ok(());
        }
        let is_own = checks::is_temporary(dir) || !self.foreign.has(instance);
        let mut log =
            LogWriter::open(&if is_own { dir.clone() } else { deferred::dir(dir, self.setup.options.number) })?;
        if is_own {
            // A keeper may have exited with output still deferred.
            deferred::merge(&mut log, dir);
        }
        self.logs.insert(dir.clone(), (log, 1));
        Ok(())
    }

    /// Moves an instance's deferred output to its log, now that no other keeper writes to it.
    pub(super) fn take_over_log(&mut self, instance: &InstanceId) {
        // Plans may name the data directory by another path.
        let dir = Layout::new(&self.setup.context.data_dir).log_dir(instance);
        match self.logs.iter_mut().find(|(open, _)| open.file_name() == dir.file_name()) {
            Some((open, (log, _))) => deferred::merge(log, open),
            None if deferred::dirs(&dir).is_empty() => return,
            None => match self.open_log(instance, &dir) {
                Ok(()) => self.close_log(&dir),
                Err(error) => tracing::warn!(%instance, %error, "cannot append deferred output"),
            },
        }
        // The disk may have been full.
        self.retell_at.get_or_insert_with(|| Instant::now() + RETELL_EVERY);
    }

    pub(super) fn close_log(&mut self, dir: &PathBuf) {
        if let Some((log, users)) = self.logs.get_mut(dir) {
            *users -= 1;
            // A log that has lost output stays open until it has recorded the loss.
            if *users == 0 && !log.has_untold_losses() {
                self.logs.remove(dir);
            }
        }
    }

    /// Records lost output in the logs once there is free space again.
    pub(super) fn tell_losses(&mut self, now: Instant) {
        if self.retell_at.is_none_or(|at| now < at) {
            return;
        }
        for (log, _) in self.logs.values_mut() {
            log.tell_losses();
        }
        self.logs.retain(|_, (log, users)| *users > 0 || log.has_untold_losses());
        let is_left = self.logs.values().any(|(log, _)| log.has_untold_losses());
        self.retell_at = is_left.then(|| now + RETELL_EVERY);
    }

    pub(super) fn serve_instance(&mut self, number: u64, part: Part) {
        let Some(run) = self.numbers.get(&number).copied() else { return self.serve_lingering(number) };
        match part {
            Part::Stdout | Part::Stderr => self.copy_output(run, part),
            Part::Report => self.read_report(run),
            Part::Forward => {
                if let Some(instance) = self.instances.get_mut(&run) {
                    instance.serve_ports();
                }
            }
            Part::Notify => {
                if self.instances.get_mut(&run).is_some_and(Instance::hear) {
                    self.notified.insert(run);
                    self.notified_at.get_or_insert_with(|| Instant::now() + NOTIFIED_AFTER);
                }
            }
            // `act_on_time` checks the cgroups of all exiting runs.
            Part::Group => {}
        }
    }

    /// Reports the changed sd_notify(3) requests of all programs, if that is due and the node keeps up.
    pub(super) fn report_notifications(&mut self, now: Instant) {
        if self.notified_at.take_if(|at| *at <= now).is_none() || self.notified.is_empty() {
            return;
        }
        if self.node.as_ref().is_some_and(Node::is_behind) {
            self.notified_at = Some(now + NOTIFIED_AFTER);
            return;
        }
        for run in self.notified.clone() {
            self.report_notification(run);
        }
    }

    /// Reports the sd_notify(3) requests of a program if they have changed.
    fn report_notification(&mut self, run: RunId) {
        if self.notified.remove(&run)
            && self.node.as_ref().is_some_and(|node| node.version > Some(VERSION_0_12))
            && let Some(notified) = self.instances.get(&run).filter(|one| one.is_alive()).map(Instance::notified)
        {
            self.tell(Event::Notified { run, notified });
        }
    }

    /// Serves connections that outlive their instance.
    fn serve_lingering(&mut self, number: u64) {
        let Some(forward) = self.lingering.get_mut(&number) else { return };
        forward.serve();
        if forward.is_over() {
            self.lingering.remove(&number);
        }
    }

    fn copy_output(&mut self, run: RunId, part: Part) {
        // The start must be logged before the program's output.
        if self.instances.get(&run).is_some_and(Instance::is_starting) {
            self.read_report(run);
        }
        let Some(instance) = self.instances.get_mut(&run) else { return };
        let Some((log, _)) = self.logs.get_mut(&instance.plan().log_dir) else { return };
        let may_go_on = instance.copy_output(part, log);
        if log.has_untold_losses() {
            self.retell_at.get_or_insert_with(|| Instant::now() + RETELL_EVERY);
        }
        if instance.holds_echo() {
            self.echoes.insert(run, Instant::now() + ECHO_HELD);
        }
        if !may_go_on {
            Self::close_part(&self.epoll, instance, part);
        }
    }

    /// Releases held-back terminal output whose deadline has passed.
    pub(super) fn show_echoes(&mut self, now: Instant) {
        for (run, _) in self.echoes.extract_if(.., |_, at| *at <= now) {
            if let Some(instance) = self.instances.get_mut(&run)
                && let Some((log, _)) = self.logs.get_mut(&instance.plan().log_dir)
            {
                instance.show_echo(log);
            }
        }
    }

    /// The run of this instance that has a terminal, if any.
    pub(super) fn with_terminal(&self, instance: &InstanceId) -> Option<&Instance> {
        self.instances.values().find(|one| one.plan().instance == *instance && one.terminal().is_some())
    }

    /// The run of this instance whose input pipe is open, if any.
    pub(super) fn with_input(&mut self, instance: &InstanceId) -> Option<&mut Instance> {
        self.instances.values_mut().find(|one| one.plan().instance == *instance && one.input.is_open())
    }

    pub(super) fn end_input(&mut self, instance: &InstanceId, is_whole: bool) {
        let Some(one) = self.with_input(instance).filter(|one| one.is_alive()) else { return };
        if is_whole {
            return one.input.close();
        }
        one.kill_tree();
        let (run, log_dir) = (one.plan().known_run(), one.plan().log_dir.clone());
        if let Some((log, _)) = self.logs.get_mut(&log_dir) {
            log.append(
                run,
                Stream::Narun,
                b"killed: its input was cut off
",
            );
        }
    }

    /// Resizes a terminal and records the new size in the log.
    pub(super) fn resize(&mut self, instance: &InstanceId, size: Size) {
        let Some(one) = self.with_terminal(instance) else { return };
        let (run, log_dir) = (one.plan().known_run(), one.plan().log_dir.clone());
        match one.terminal().map(|terminal| terminal::resize(terminal, size)) {
            // The start must be logged first. The initial size is logged after it.
            Some(Ok(())) if one.is_starting() => {}
            Some(Ok(())) => {
                if let Some((log, _)) = self.logs.get_mut(&log_dir) {
                    log.note(run, &Happened::Resized(size));
                }
            }
            Some(Err(error)) => tracing::warn!(%instance, %error, "cannot resize a terminal"),
            None => {}
        }
    }

    pub(super) fn read_report(&mut self, run: RunId) {
        let Some(instance) = self.instances.get_mut(&run) else { return };
        let had_forward = instance.part(Part::Forward).is_some();
        let change = instance.read_report();
        // A `preStart` command may already use the forwarded ports.
        if !had_forward {
            Self::wait_on(&self.epoll, instance, instance.number(), Part::Forward);
        }
        if instance.report_is_over() {
            Self::close_part(&self.epoll, instance, Part::Report);
        }
        if change == Some(StateChange::Launched)
            && instance.plan().check.is_none()
            && let Some((pid, at)) = instance.launched()
        {
            let prepared = self.prepared.take_fallback(&run).is_some();
            tracing::info!(instance = %instance.plan().instance, %run, pid, prepared, "launched");
            if let Some((log, _)) =
                self.logs.get_mut(&instance.plan().log_dir).filter(|_| instance.plan().is_ledger_run)
            {
                log.note(instance.plan().known_run(), &Happened::Started(pid));
                if let Some(Ok(size)) = instance.terminal().map(terminal::size) {
                    log.note(instance.plan().known_run(), &Happened::Resized(size));
                }
            }
            let limit = instance.plan().timeout_seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs);
            self.timeouts.extend(limit.and_then(|limit| Some((run, Instant::now().checked_add(limit)?))));
            let enforced = instance.enforced().clone();
            Self::wait_on(&self.epoll, instance, instance.number(), Part::Notify);
            self.tell(Event::Launched { run, pid, at, enforced });
        }
    }

    /// Finishes a run whose child was reaped, if its process tree is gone.
    pub(super) fn finish(&mut self, run: RunId) {
        let Some(instance) = self.instances.get_mut(&run) else { return };
        let change = instance.finish();
        if let (Some(notice), Some((log, _))) = (instance.take_notice(), self.logs.get_mut(&instance.plan().log_dir)) {
            tracing::info!(instance = %instance.plan().instance, %run, "{}", notice.trim_end());
            log.append(instance.plan().known_run(), Stream::Narun, notice.as_bytes());
        }
        let Some(change) = change else { return };
        if let Some((log, _)) = self.logs.get_mut(&instance.plan().log_dir) {
            instance.drain(log);
            if let StateChange::Over(ended) = &change
                && instance.plan().is_ledger_run
            {
                log.note(instance.plan().known_run(), &Happened::Ended(ended.code, ended.signal));
            }
            if log.has_untold_losses() {
                self.retell_at.get_or_insert_with(|| Instant::now() + RETELL_EVERY);
            }
        }
        let number = instance.number();
        if let Some(mut forward) = instance.take_forward() {
            forward.end();
            if !forward.is_over() {
                self.lingering.insert(number, forward);
            }
        }
        for part in Part::ALL {
            Self::close_part(&self.epoll, instance, part);
        }
        let (said, started_at) = (instance.first_words(), instance.started_at());
        let (log_dir, name) = (instance.plan().log_dir.clone(), instance.plan().instance.to_string());
        let check = instance.plan().check.is_some().then(|| instance.plan().clone());
        let report = instance.left_behind().cloned();
        // Remove the run's temporary directories.
        checks::clean_up(instance.plan());
        self.close_log(&log_dir);
        self.leases.remove(&run);
        self.timeouts.remove(&run);
        self.numbers.remove(&number);
        self.ending.remove(&run);
        // No process can escape a PID namespace.
        if matches!(self.setup.context.grouping, Grouping::Groups { .. }) {
            self.escapees.look();
        }
        let is_check = check.is_some();
        match change {
            StateChange::Over(ended) if is_check => {
                self.instances.remove(&run);
                let probe = check.as_ref().and_then(LaunchPlan::probe);
                if probe.is_some_and(|probe| probe.is_handed) {
                    return self.tell(Event::Checked { run, error: None, ended: Some(ended) });
                }
                let error = probe
                    .map_or_else(|| checks::error(&ended), |probe| checks::wrong(probe, started_at, &ended, &said));
                let refresh = check.filter(|_| error.is_none());
                if let Some((plan, refresh)) = refresh.and_then(|plan| plan.refresh().map(|refresh| (plan, refresh)))
                    && let Some(running) = self.instances.get_mut(&refresh.run)
                {
                    running.refreshed(plan, refresh.signal);
                }
                self.tell(Event::Checked { run, error, ended: None });
            }
            StateChange::Over(ended) => {
                self.end_beside(run);
                tracing::info!(instance = name, %run, code = ended.code, signal = ended.signal, "exited");
                if !self.restart_proxy(run, &ended) {
                    self.tell(Event::Exited { run, ended, report });
                }
            }
            StateChange::Failed(error) if let Some(plan) = self.prepared.take_fallback(&run) => {
                tracing::debug!(instance = name, %run, error, "cannot use the prepared run; starting it again");
                self.instances.remove(&run);
                self.launch(plan);
            }
            StateChange::Failed(error) => {
                if is_check {
                    // The node reports this error itself, and repeats the check frequently.
                    tracing::debug!(instance = name, %run, error, "start check failed");
                } else {
                    tracing::warn!(instance = name, %run, error, "launch failed");
                }
                self.instances.remove(&run);
                self.setup.context.sockets.forget_memory(run);
                self.tell(not_started(run, is_check, error));
            }
            StateChange::Launched => unreachable!("only `read_report` returns `Launched`"),
        }
    }

    /// Stops the commands that are running alongside a finished run, as the end of a PID namespace does. Health checks
    /// end soon by themselves.
    fn end_beside(&mut self, run: RunId) {
        let now = Instant::now();
        let is_beside =
            |one: &Instance| one.plan().probe().is_some_and(|it| (it.is_handed || it.is_logged) && it.run == run);
        let beside = self.instances.iter_mut().filter(|(_, one)| is_beside(one) && one.is_alive());
        self.kills.extend(beside.filter_map(|(run, one)| Some((one.stop(now, HANDED_GRACE)?, *run))));
    }

    fn close_part(epoll: &Epoll, instance: &mut Instance, part: Part) {
        if let Some(fd) = instance.part(part) {
            // Fails only if the file descriptor was never registered.
            let _ = epoll.delete(fd);
        }
        instance.close(part);
    }

    pub(super) fn acknowledge(&mut self, run: RunId) {
        if self.instances.get(&run).is_some_and(|instance| !instance.is_alive()) {
            self.instances.remove(&run);
        }
    }
}
