//! The rights of servers: an invitation only joins, and a server's own token ends with the server (ADR 0083).

use crate::{Command, Rejection, Role, Scope, State, User, apply::EntryContext, level};

impl State {
    pub(in crate::apply) fn guard_invitation(&self, m: EntryContext, command: &Command) -> Result<(), Rejection> {
        match self.asking_token(m).filter(|token| token.scope == Scope::Join) {
            Some(token) if !self.is_part_of_joining(token, command) => {
                Err(Rejection::Forbidden("an invitation".into()))
            }
            _ => Ok(()),
        }
    }

    /// Ends the operator or the token of a server that was removed, unless a controller of that name is left, or no other operator.
    pub(in crate::apply) fn end_server_access(&mut self, server: &str) {
        if !self.knows(level::V5) || self.controllers.values().any(|it| !it.removed && it.name == server) {
            return;
        }
        let name = Self::server_credential(server);
        let has_it = |user: &&User| user.name == name || user.tokens.iter().any(|token| token.name == name);
        let holders: Vec<User> =
            self.users.values().filter(|user| user.role == Role::Operator).filter(has_it).cloned().collect();
        for mut user in holders {
            let is_servers = user.name == name;
            let goes = |it: &String| it.trim_end_matches(crate::Token::OLD_SUFFIX) == name;
            user.tokens.retain(|it| !is_servers && !goes(&it.name) && !it.session_of.as_ref().is_some_and(goes));
            match self.leaves_a_way_in(&user) {
                Err(_) => {}
                Ok(()) if is_servers => {
                    self.forget_ssh_keys(&name);
                    self.end_user(&name);
                }
                Ok(()) => self.put_user(user),
            }
        }
    }
}
