//! The keeper's table of runs: what is done to one at a start, at output, at an end. Shell.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sys::epoll::{Epoll, EpollEvent};

use super::{ECHO_HELD, HANDED_GRACE, INSTANCES_MAX, Keeper, RETELL_EVERY, Token};
use crate::confinement::Confinement;
use crate::exec::checks;
use crate::exec::keeper::instance::{Instance, News, Part};
use crate::exec::keeper::message::{Event, VERSION_CONFINES};
use crate::exec::keeper::spawn::Grouping;
use crate::exec::logs::frame::Stream;
use crate::exec::logs::happened::Happened;
use crate::exec::logs::writer::{LaterVersion, LogWriter};
use crate::exec::plan::{LaunchPlan, Stop};
use crate::exec::terminal::{self, Size};
use crate::ids::{InstanceId, RunId};

/// The answer to a launch or a check that has failed.
fn not_started(run: RunId, is_check: bool, error: String) -> Event {
    if is_check { Event::Checked { run, error: Some(error), ended: None } } else { Event::LaunchFailed { run, error } }
}

impl Keeper {
    pub(super) fn launch(&mut self, mut plan: LaunchPlan) {
        let run = plan.run;
        if self.setup.options.speak_at_most < VERSION_CONFINES {
            // As a keeper that passes over fields that it does not know.
            plan = LaunchPlan { confinement: Confinement::default(), identity: None, stop: Stop::default(), ..plan };
        }
        let is_check = plan.check.is_some();
        if is_check && self.instances.contains_key(&run) {
            // Asked twice, and answered when it is known.
            return;
        }
        if let Some(instance) = self.instances.get(&run) {
            // Asked twice: answered from the table, or later when the start has come to something.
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
                return self.tell(not_started(run, true, "it does not run any more".to_owned()));
            };
            refresh.pid = Some(pid);
            // Before the program can print them.
            running.hide(&plan);
        }
        let mut probed_until = None;
        if let Some(probe) = plan.check.as_mut().and_then(|check| check.probe.as_mut()) {
            let running = self.instances.get(&probe.run);
            let Some((running, (pid, _))) = running.and_then(|one| one.launched().map(|launched| (one, launched)))
            else {
                return self.tell(not_started(run, true, "it does not run any more".to_owned()));
            };
            if probe.command.is_empty() {
                let error = running.wrong(probe);
                return self.tell(Event::Checked { run, error, ended: None });
            }
            probe.pid = Some(pid);
            let until = || Instant::now() + Duration::from_millis(probe.within_ms);
            probed_until = (!probe.is_handed).then(until);
        }
        let check = is_check.then(|| plan.clone());
        if let Err(error) = self.try_launch(plan) {
            if let Some(plan) = &check {
                checks::clean_up(plan);
            }
            return self.tell(not_started(run, is_check, error));
        }
        self.kills.extend(probed_until.map(|until| (until, run)));
    }

    fn try_launch(&mut self, plan: LaunchPlan) -> Result<(), String> {
        if self.ending_by.is_some() {
            return Err("the keeper is ending".to_owned());
        }
        if self.instances.len() >= INSTANCES_MAX && plan.check.is_none() {
            return Err(format!("this host holds {INSTANCES_MAX} instances already, which is the limit"));
        }
        let (run, log_dir) = (plan.run, plan.log_dir.clone());
        if plan.lease_until.is_some_and(|until| until <= super::boot_clock()) {
            return Err("its lease was over before it could start".to_owned());
        }
        self.open_log(&log_dir).map_err(|e| e.to_string())?;
        self.next_number += 1;
        let number = self.next_number;
        let own = match plan.sockets.is_empty() {
            true => Vec::new(),
            false => {
                let of_service =
                    self.instances.values().filter(|one| one.plan().instance.service == plan.instance.service);
                of_service.filter(|one| one.is_alive()).flat_map(Instance::processes).collect()
            }
        };
        let mut instance = match Instance::start(plan, number, &own, &mut self.setup.means) {
            Ok(instance) => instance,
            Err(error) => {
                self.close_log(&log_dir);
                return Err(error.to_string());
            }
        };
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
        Ok(())
    }

    fn wait_on(epoll: &Epoll, instance: &Instance, number: u64, part: Part) {
        let token = Token::Instance(number, part).number();
        if let Some(fd) = instance.part(part)
            && let Err(error) = epoll.add(fd, EpollEvent::new(part.interest(), token))
        {
            // Out of kernel memory or of watches (epoll(7)). Its end is noticed all the same, and drains its pipes.
            tracing::error!(instance = %instance.plan().instance, ?part, %error, "cannot wait on a descriptor");
        }
    }

    fn open_log(&mut self, dir: &PathBuf) -> Result<(), LaterVersion> {
        if let Some((_, users)) = self.logs.get_mut(dir) {
            *users += 1;
            return Ok(());
        }
        self.logs.insert(dir.clone(), (LogWriter::open(dir)?, 1));
        Ok(())
    }

    fn close_log(&mut self, dir: &PathBuf) {
        if let Some((log, users)) = self.logs.get_mut(dir) {
            *users -= 1;
            // One that has lost output stays open until it says so.
            if *users == 0 && !log.has_untold_losses() {
                self.logs.remove(dir);
            }
        }
    }

    /// Has the logs say what they have lost, once there is room again.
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
                if let Some(instance) = self.instances.get_mut(&run) {
                    instance.hear();
                }
            }
            // What empties a group is looked at below, for all that are ending.
            Part::Group => {}
        }
    }

    /// Connections that outlast their instance.
    fn serve_lingering(&mut self, number: u64) {
        let Some(forward) = self.lingering.get_mut(&number) else { return };
        forward.serve();
        if forward.is_over() {
            self.lingering.remove(&number);
        }
    }

    fn copy_output(&mut self, run: RunId, part: Part) {
        // Its start stands in the log before what it writes.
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

    /// Shows text of terminals that has waited long enough for more.
    pub(super) fn show_echoes(&mut self, now: Instant) {
        for (run, _) in self.echoes.extract_if(.., |_, at| *at <= now) {
            if let Some(instance) = self.instances.get_mut(&run)
                && let Some((log, _)) = self.logs.get_mut(&instance.plan().log_dir)
            {
                instance.show_echo(log);
            }
        }
    }

    /// The instance of this name that has a terminal, if there is one.
    pub(super) fn with_terminal(&self, instance: &InstanceId) -> Option<&Instance> {
        self.instances.values().find(|one| one.plan().instance == *instance && one.terminal().is_some())
    }

    /// Changes the size of a terminal, and notes that in the log.
    pub(super) fn resize(&mut self, instance: &InstanceId, size: Size) {
        let Some(one) = self.with_terminal(instance) else { return };
        let (run, log_dir) = (one.plan().known_run(), one.plan().log_dir.clone());
        match one.terminal().map(|terminal| terminal::resize(terminal, size)) {
            // The start of a program stands first in its log, and its first size after that.
            Some(Ok(())) if one.is_starting() => {}
            Some(Ok(())) => {
                if let Some((log, _)) = self.logs.get_mut(&log_dir) {
                    log.note(run, &Happened::Resized(size));
                }
            }
            Some(Err(error)) => tracing::warn!(%instance, %error, "cannot change the size of a terminal"),
            None => {}
        }
    }

    pub(super) fn read_report(&mut self, run: RunId) {
        let Some(instance) = self.instances.get_mut(&run) else { return };
        let news = instance.read_report();
        if instance.report_is_over() {
            Self::close_part(&self.epoll, instance, Part::Report);
        }
        if news == Some(News::Launched)
            && instance.plan().check.is_none()
            && let Some((pid, at)) = instance.launched()
        {
            tracing::info!(instance = %instance.plan().instance, %run, pid, "launched");
            if let Some((log, _)) = self.logs.get_mut(&instance.plan().log_dir).filter(|_| instance.plan().is_job) {
                log.note(instance.plan().known_run(), &Happened::Started(pid));
                if let Some(Ok(size)) = instance.terminal().map(terminal::size) {
                    log.note(instance.plan().known_run(), &Happened::Resized(size));
                }
            }
            let enforced = instance.enforced().clone();
            if let Some((number, _)) = self.numbers.iter().find(|(_, numbered)| **numbered == run) {
                Self::wait_on(&self.epoll, instance, *number, Part::Forward);
                Self::wait_on(&self.epoll, instance, *number, Part::Notify);
            }
            self.tell(Event::Launched { run, pid, at, enforced });
        }
    }

    /// Closes the books on a run whose child was reaped, if its tree has gone.
    pub(super) fn finish(&mut self, run: RunId) {
        let Some(instance) = self.instances.get_mut(&run) else { return };
        let news = instance.finish();
        if let (Some(notice), Some((log, _))) = (instance.take_notice(), self.logs.get_mut(&instance.plan().log_dir)) {
            tracing::info!(instance = %instance.plan().instance, %run, "{}", notice.trim_end());
            log.append(instance.plan().known_run(), Stream::Narun, notice.as_bytes());
        }
        let Some(news) = news else { return };
        if let Some((log, _)) = self.logs.get_mut(&instance.plan().log_dir) {
            instance.drain(log);
            if let News::Over(ended) = &news
                && instance.plan().is_job
            {
                log.note(instance.plan().known_run(), &Happened::Ended(ended.code, ended.signal));
            }
            if log.has_untold_losses() {
                self.retell_at.get_or_insert_with(|| Instant::now() + RETELL_EVERY);
            }
        }
        let number = self.numbers.iter().find(|(_, numbered)| **numbered == run).map(|(number, _)| *number);
        if let (Some(mut forward), Some(number)) = (instance.take_forward(), number) {
            forward.end();
            if !forward.is_over() {
                self.lingering.insert(number, forward);
            }
        }
        for part in Part::ALL {
            Self::close_part(&self.epoll, instance, part);
        }
        let said = instance.first_words();
        let (log_dir, name) = (instance.plan().log_dir.clone(), instance.plan().instance.to_string());
        let number = instance.number();
        let check = instance.plan().check.is_some().then(|| instance.plan().clone());
        let report = instance.left_behind().cloned();
        // Folders that were made for this run alone.
        checks::clean_up(instance.plan());
        self.close_log(&log_dir);
        self.leases.remove(&run);
        self.numbers.remove(&number);
        self.ending.remove(&run);
        // Out of a PID namespace nothing gets.
        if matches!(self.setup.means.grouping, Grouping::Groups { .. }) {
            self.escapees.look();
        }
        let is_check = check.is_some();
        match news {
            News::Over(ended) if is_check => {
                self.instances.remove(&run);
                let probe = check.as_ref().and_then(LaunchPlan::probe);
                if probe.is_some_and(|probe| probe.is_handed) {
                    return self.tell(Event::Checked { run, error: None, ended: Some(ended) });
                }
                let error = probe.map_or_else(|| checks::error(&ended), |probe| checks::wrong(probe, &ended, &said));
                let refresh = check.filter(|_| error.is_none());
                if let Some((plan, refresh)) = refresh.and_then(|plan| plan.refresh().map(|refresh| (plan, refresh)))
                    && let Some(running) = self.instances.get_mut(&refresh.run)
                {
                    running.refreshed(plan, refresh.signal);
                }
                self.tell(Event::Checked { run, error, ended: None });
            }
            News::Over(ended) => {
                self.end_beside(run);
                tracing::info!(instance = name, %run, code = ended.code, signal = ended.signal, "exited");
                self.tell(Event::Exited { run, ended, report });
            }
            News::Failed(error) => {
                if is_check {
                    // The node tells it, and asks again and again.
                    tracing::debug!(instance = name, %run, error, "cannot be started");
                } else {
                    tracing::warn!(instance = name, %run, error, "launch failed");
                }
                self.instances.remove(&run);
                self.tell(not_started(run, is_check, error));
            }
            News::Launched => unreachable!("only a report says that a program runs"),
        }
    }

    /// Ends what people run beside a run that is over.
    fn end_beside(&mut self, run: RunId) {
        let now = Instant::now();
        let is_beside = |one: &Instance| one.plan().probe().is_some_and(|probe| probe.is_handed && probe.run == run);
        let beside = self.instances.iter_mut().filter(|(_, one)| is_beside(one) && one.is_alive());
        self.kills.extend(beside.filter_map(|(run, one)| Some((one.stop(now, HANDED_GRACE)?, *run))));
    }

    fn close_part(epoll: &Epoll, instance: &mut Instance, part: Part) {
        if let Some(fd) = instance.part(part) {
            // Not waited on in the first place, at worst.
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
