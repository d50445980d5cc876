// A card with one current value.

import type { ComponentChildren } from "preact";
import { type Thresholds, troubleAt, troubleClass } from "../thresholds";
import * as u from "../units";
import { Bar } from ".";

/** `children` describe the value. A null value is unknown. */
export function Card(props: {
  title: string;
  href?: string;
  value: ComponentChildren;
  trouble?: string | null;
  children?: ComponentChildren;
}) {
  const { title, href } = props;
  return (
    <div class="card">
      <h2>{href ? <a href={href}>{title}</a> : title}</h2>
      <p class={`big ${troubleClass(props.trouble)}`}>{props.value ?? u.DASH}</p>
      {props.children}
    </div>
  );
}

/** A card for a share from 0 to 1. `state` completes its label, as in "40 % full". */
export function RatioCard(props: {
  title: string;
  href?: string;
  ratio: number | null;
  state: string;
  thresholds?: Thresholds;
  children?: ComponentChildren;
}) {
  const { title, href, ratio, thresholds } = props;
  const trouble = thresholds && troubleAt(ratio, thresholds);
  const label = ratio === null ? "unknown" : `${u.percent(ratio)} ${props.state}`;
  return (
    <Card title={title} href={href} value={u.optional(ratio, u.percent)} trouble={trouble}>
      <Bar level={ratio} label={label} trouble={trouble} />
      {props.children}
    </Card>
  );
}
