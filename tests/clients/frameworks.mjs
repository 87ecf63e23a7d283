// The AI SDK and the npm SDKs of Anthropic and OpenAI, unmodified, in their newest and their oldest supported versions.

import assert from "node:assert/strict";
import { createOpenAI } from "@ai-sdk/openai";
import Anthropic from "@anthropic-ai/sdk";
import { generateText, stepCountIs, streamText, tool } from "ai";
import OpenAI from "openai";
import { z } from "zod";
import { runCases } from "./cases.mjs";
import { World } from "./world.mjs";

const WORLD = new World(process.env.RHUMB_CLIENTS_WORLD);
const SETTINGS = { baseURL: WORLD.endpoint, apiKey: WORLD.key, maxRetries: 0 };
const ANTHROPIC = new Anthropic({ ...SETTINGS, baseURL: WORLD.endpoint.replace(/\/v1$/, "") });
const [CALL, RESULT] = ['CALL weather {"city": "Oslo"}', "The tool said: rain"];
const SCHEMA = { type: "object", properties: { city: { type: "string" } }, required: ["city"] };
const CASES = {};
const user = (content) => ({ role: "user", content });

CASES.openai_responses_stream_thoughts_and_calls_and_go_on_by_id = async () => {
  const { responses } = new OpenAI(SETTINGS);
  const tools = [{ type: "web_search" }, { type: "function", name: "weather", parameters: SCHEMA }];
  const first = await responses.stream({ model: "puppet", input: CALL, tools, reasoning: { effort: "low" } }).finalResponse();
  const [thoughts, call] = first.output;
  assert.deepEqual([thoughts.content[0].text, JSON.parse(call.arguments)], ["Let me think.", { city: "Oslo" }]);
  const input = [{ type: "function_call_output", call_id: call.call_id, output: "rain" }];
  assert.equal((await responses.create({ model: "puppet", input, previous_response_id: first.id })).output_text, RESULT);
};

CASES.anthropic_streams_thoughts_and_calls = async () => {
  const asked = { model: "claude-sonnet-4-5", max_tokens: 2048, tools: [{ name: "weather", input_schema: SCHEMA }] };
  const thinking = { type: "enabled", budget_tokens: 1024 };
  const first = await ANTHROPIC.messages.stream({ ...asked, thinking, messages: [user(CALL)] }).finalMessage();
  const [thoughts, call] = first.content;
  assert.deepEqual([thoughts.thinking, call.input, first.stop_reason], ["Let me think.", { city: "Oslo" }, "tool_use"]);
  const result = user([{ type: "tool_result", tool_use_id: call.id, content: "rain" }]);
  const messages = [user(CALL), { role: "assistant", content: first.content }, result];
  assert.equal((await ANTHROPIC.messages.create({ ...asked, messages })).content[0].text, RESULT);
};

CASES.anthropic_raises_the_classes_that_it_documents = async () => {
  const ask = (fields) => ANTHROPIC.messages.create({ model: "puppet", max_tokens: 9, messages: [user("Hi")], ...fields });
  await assert.rejects(ask({ model: "none" }), Anthropic.NotFoundError);
  await assert.rejects(ask({ messages: [user("TOO LONG")] }), Anthropic.BadRequestError);
};

CASES.ai_sdk_streams_calls_tools_and_has_a_second_turn = async () => {
  const provider = createOpenAI(SETTINGS);
  const weather = tool({ inputSchema: z.object({ city: z.string() }), execute: ({ city }) => (city === "Oslo" ? "rain" : "") });
  // The first is the default: the Responses API, with references to earlier items.
  for (const model of [provider("puppet"), provider.chat("puppet")]) {
    const first = streamText({ model, tools: { weather }, stopWhen: stepCountIs(2), messages: [user(CALL)] });
    assert.equal(await first.text, RESULT);
    const earlier = await (first.responseMessages ?? first.response.then((response) => response.messages));
    assert.equal((await generateText({ model, messages: [user(CALL), ...earlier, user("And now?")] })).text, "5 messages");
  }
};

await runCases(CASES);
