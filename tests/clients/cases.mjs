// Runs the cases of one suite and reports each as a line of JSON, like `cases.py`.

export async function runCases(cases) {
  const wanted = process.argv[2] ?? "";
  const report = (line) => process.stdout.write(`${JSON.stringify(line)}\n`);
  for (const [name, holds] of Object.entries(cases)) {
    if (!name.includes(wanted)) continue;
    const began = performance.now();
    const why = await holds().then(() => null, (error) => error?.stack ?? String(error));
    report({ case: name, seconds: (performance.now() - began) / 1000, why });
  }
  report({ complete: true });
  // Idle connections would keep the process alive.
  process.exit();
}
