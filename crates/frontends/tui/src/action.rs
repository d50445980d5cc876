//! Changes that the user can make, and the dialog that asks for their details.

use crate::prompt::Prompt;
use crate::waiting_jobs::WaitingList;
use peermon_api::problems::Problem;
use peermon_api::{Error, NodeView};
use peermon_model::units::parse_duration;
use ratatui::crossterm::event::{KeyCode, KeyEvent};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_SILENCE: &str = "2h";

/// A change to the cluster.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Stop the notifications of some alerts.
    Silence {
        /// The rule's name, or `None` for every rule.
        rule: Option<String>,
        /// The node or target, or `None` for a rule about the whole cluster.
        node: Option<String>,
        /// How long the silence lasts.
        duration: Duration,
        /// The user's explanation, which can be empty.
        reason: String,
    },
    /// Take a node out of placement.
    Drain {
        /// The node's name.
        node: String,
        /// How long the drain lasts, or `None` if it does not expire.
        duration: Option<Duration>,
        /// The user's explanation.
        reason: String,
    },
    /// Return the node with this name to placement.
    Undrain(String),
    /// Cancel the waiting job with this ID.
    CancelJob(String),
}

/// Performs an [`Action`], and returns a sentence that confirms it. It may block.
pub type ActionHandler = Arc<dyn Fn(Action) -> Result<String, Error> + Send + Sync>;

/// What a dialog acts on.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Subject {
    Alerts {
        rule: Option<String>,
        node: Option<String>,
    },
    Drain(String),
    Undrain(String),
    WaitingJob(String),
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Dialog {
    pub(crate) title: &'static str,
    /// The choices and their descriptions. There is at least one.
    pub(crate) subjects: Vec<(Subject, String)>,
    pub(crate) selected: usize,
    /// The reason and the duration, or nothing if the dialog only asks for confirmation.
    pub(crate) fields: Vec<Field>,
    pub(crate) focus: usize,
    pub(crate) progress: Progress,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Field {
    pub(crate) label: &'static str,
    /// What an empty field means.
    pub(crate) placeholder: &'static str,
    pub(crate) input: Prompt,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Progress {
    Editing,
    /// The input was invalid, or the daemon refused. The user can correct it.
    Failed(String),
    Waiting,
    Done(String),
}

/// The result of a key press in a dialog.
pub(crate) enum DialogOutcome {
    Open,
    Closed,
    Submitted(Action),
}

impl Dialog {
    /// Offers the alerts of `node`, or all of them if it is `None`. Returns `None` if that leaves
    /// nothing to silence.
    pub(crate) fn silence(problems: &[Problem], node: Option<&str>) -> Option<Dialog> {
        let mut subjects = Vec::new();
        for problem in problems {
            let Some(alert) = &problem.alert else {
                continue;
            };
            let subject = Subject::Alerts {
                rule: Some(alert.name.clone()),
                node: Some(problem.node.clone()).filter(|node| !node.is_empty()),
            };
            let is_listed = subjects.iter().any(|(other, _)| *other == subject);
            if !is_listed && node.is_none_or(|node| node == problem.node) {
                let description = match problem.node.as_str() {
                    "" => alert.name.clone(),
                    node => format!("{} on {node}", alert.name),
                };
                subjects.push((subject, description));
            }
        }
        if let Some(node) = node {
            let subject = Subject::Alerts {
                rule: None,
                node: Some(node.into()),
            };
            subjects.push((subject, format!("Every alert on {node}")));
        }

        let fields = vec![
            Field::new("Reason", "optional"),
            Field::new("For", DEFAULT_SILENCE),
        ];
        (!subjects.is_empty()).then(|| Dialog::new("Silence", subjects, fields))
    }

    /// Offers to drain `node` or, if it is drained, to undrain it.
    pub(crate) fn drain(node: &NodeView) -> Dialog {
        let name = &node.name;
        if node.drained.is_some() {
            let description = format!("Return {name} to placement");
            let subjects = vec![(Subject::Undrain(name.clone()), description)];
            return Dialog::new("Undrain", subjects, Vec::new());
        }

        let description = format!("Take {name} out of placement; running jobs continue");
        let subjects = vec![(Subject::Drain(name.clone()), description)];
        let fields = vec![
            Field::new("Reason", "required"),
            Field::new("For", "until it is undrained"),
        ];
        Dialog::new("Drain", subjects, fields)
    }

    /// Lists the waiting jobs in their order, and offers to cancel one. Returns `None` if no job waits.
    pub(crate) fn waiting_jobs(list: &WaitingList) -> Option<Dialog> {
        let subjects = Vec::from_iter(list.jobs.iter().map(|job| {
            let description = format!("{}  {:8}  {}", job.id, job.user, job.detail);
            (Subject::WaitingJob(job.id.clone()), description)
        }));
        (!subjects.is_empty()).then(|| Dialog::new("Waiting jobs", subjects, Vec::new()))
    }

    fn new(title: &'static str, subjects: Vec<(Subject, String)>, fields: Vec<Field>) -> Dialog {
        Dialog {
            title,
            subjects,
            selected: 0,
            fields,
            focus: 0,
            progress: Progress::Editing,
        }
    }

    pub(crate) fn handle_key(&mut self, key: KeyEvent) -> DialogOutcome {
        match (&self.progress, key.code) {
            // The dialog stays, so that a refusal cannot go unseen.
            (Progress::Waiting, _) => {}
            (Progress::Done(_), _) | (_, KeyCode::Esc) => return DialogOutcome::Closed,
            (_, KeyCode::Enter) => match self.action() {
                Ok(action) => {
                    self.progress = Progress::Waiting;
                    return DialogOutcome::Submitted(action);
                }
                Err(error) => self.progress = Progress::Failed(error.to_string()),
            },
            (_, KeyCode::Up) => self.selected = self.selected.saturating_sub(1),
            (_, KeyCode::Down) => self.selected = (self.selected + 1).min(self.subjects.len() - 1),
            (_, KeyCode::Tab | KeyCode::BackTab) => {
                self.focus = (self.focus + 1) % self.fields.len().max(1);
            }
            _ => {
                if let Some(field) = self.fields.get_mut(self.focus) {
                    field.input.edit(key);
                }
            }
        }
        DialogOutcome::Open
    }

    pub(crate) fn finish(&mut self, result: Result<String, Error>) {
        self.progress = match result {
            Ok(message) => Progress::Done(message),
            Err(error) => Progress::Failed(error.to_string()),
        };
    }

    fn action(&self) -> Result<Action, Error> {
        let mut texts = self.fields.iter().map(Field::text);
        let reason = texts.next().unwrap_or_default();
        let duration = texts.next().filter(|text| !text.is_empty());
        let parse = |text: &str| parse_duration(text).map_err(|e| Error::BadRequest(e.to_string()));

        Ok(match self.subjects[self.selected].0.clone() {
            Subject::Alerts { rule, node } => Action::Silence {
                rule,
                node,
                duration: parse(duration.as_deref().unwrap_or(DEFAULT_SILENCE))?,
                reason,
            },
            Subject::Drain(_) if reason.is_empty() => {
                return Err(Error::BadRequest("enter a reason for the drain".into()));
            }
            Subject::Drain(node) => Action::Drain {
                node,
                duration: duration.as_deref().map(parse).transpose()?,
                reason,
            },
            Subject::Undrain(node) => Action::Undrain(node),
            Subject::WaitingJob(id) => Action::CancelJob(id),
        })
    }
}

impl Field {
    fn new(label: &'static str, placeholder: &'static str) -> Field {
        Field {
            label,
            placeholder,
            input: Prompt::new(""),
        }
    }

    fn text(&self) -> String {
        String::from_iter(&self.input.text).trim().into()
    }
}
