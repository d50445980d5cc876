// The Jobs view: the list, or the page of the job in the URL.

import { route } from "../../dom";
import { JobPage } from "./job";
import { JobList } from "./list";
import "../workloads/workloads.css";
import "./jobs.css";

export function Jobs() {
  const { param, query } = route.value;
  const user = query.get("user");
  return (
    <div class="workloads">
      {param ? <JobPage key={`${param} ${user}`} id={param} user={user} /> : <JobList />}
    </div>
  );
}
