// The administration view.

import { SignInHint } from "../../components";
import { Administrators, Invitations, Members } from "./membership";
import { Modules } from "./modules";
import { Audit, Drains, Overrides, Secrets } from "./settings";
import { Tokens } from "./tokens";
import { Updates } from "./updates";
import "./admin.css";

export function Admin() {
  return (
    <>
      <h1 class="hidden">Administration</h1>
      <div class="admin">
        <SignInHint to="change the cluster" needs="admin" />
        <Members />
        <Administrators />
        <Invitations />
        <Drains />
        <Overrides />
        <Secrets />
        <Updates />
        <Tokens />
        <Audit />
        <Modules />
      </div>
    </>
  );
}
