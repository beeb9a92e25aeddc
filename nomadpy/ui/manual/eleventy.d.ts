/** The part of Eleventy's API that build.ts uses. The package ships no declarations. */
declare module "@11ty/eleventy" {
  export interface Config {
    addTemplate(path: string, content: unknown, data?: Record<string, unknown>): void;
  }

  export default class Eleventy {
    constructor(input: string, output: string, options: { quietMode: boolean; configPath: false; config: (config: Config) => void });
    disableLogger(): void;
    write(): Promise<unknown>;
  }
}
