// The API's response types, and names for those that several views use.

import type * as schema from "./schema";

/** The responses of GET requests, by their path below /api/v1/. */
export type Get = schema.Responses["get"];
/** The responses of POST requests. */
export type Post = schema.Responses["post"];
/** The items of event streams. */
export type Stream = schema.Responses["stream"];

export type AlertList = Get["alerts"];
export type Alert = AlertList["alerts"][number];
export type BestResponse = Get["best"];
export type BestNode = BestResponse["best"][number];
export type Caller = Get["whoami"];
export type ClaimView = Get["claims"][number];
export type DeviceStats = Get["devices"];
export type HealthResponse = Get["health"];
export type MeshLink = Get["paths/mesh"]["links"][number];
export type Metric = Get["facts"][number];
export type NodeView = Get["nodes"][number];
export type ProcessesResponse = Get["processes"];
export type SeriesResponse = Get["series"];
export type State = NodeView["state"];
export type Status = Get["status"];
export type ZoneView = Get["zones"][number];

/** The document does not describe the elements of a row: a node index and its values. */
export type LiveUpdate = Omit<Stream["live"], "rows"> & { rows: [number, (number | null)[]][] };
